"""A job as a node sees it, in this process: its batches, and the weights that it trains to."""

from __future__ import annotations

import copy
from dataclasses import fields

import torch
from safetensors.torch import load as weights_of
from torch.nn import functional

from cyxnode.executor.steps.batches import TrainingBatches
from cyxnode.executor.steps.order import check_order
from cyxnode.prepare.jobs.job import Job, prepare
from cyxnode.prepare.jobs.order import Recipe
from cyxnode.prepare.jobs.settings import job_and_rest
from support.training.training_orders import finished

RATE = 0.1


def job_of(model, data, **overrides) -> Job:
    """Build a job with plain SGD, unless the keyword arguments say otherwise."""
    overrides = {"optimizer": "sgd", "learning_rate": RATE, **overrides}
    recipe = {one.name: overrides.pop(one.name) for one in fields(Recipe) if one.name in overrides}
    return Job(model=model, data=data, recipe=Recipe(**recipe), **overrides)


def job_from_settings(settings) -> Job:
    """Build a job from fields of `Job` and `Recipe` and their aliases."""
    return job_and_rest(settings, ())[0]


def prepared(model, data, **overrides):
    return prepare(job_of(model, data, **overrides))


def node_batches(ready) -> list[dict[str, torch.Tensor]]:
    """Every batch of the training, as a node gathers it from the order's blobs."""
    batches = TrainingBatches(check_order(ready.order, ready.blobs), torch.device("cpu"))
    return [batches.get(number) for number in range(ready.order.steps * ready.order.accumulation)]


def node_result(ready) -> tuple[dict[str, torch.Tensor], dict[str, float]]:
    """The trained weights, and the metrics on the validation set."""
    checked = check_order(ready.order, ready.blobs)
    outcome = finished(checked)[2]
    assert not outcome.reason
    figures = dict(zip(checked.program.training.metrics, (one / 1e6 for one in outcome.metrics_micro), strict=False))
    return weights_of(bytes(outcome.weights)), figures


def plain_loop(model, loader, epochs: int) -> dict[str, torch.Tensor]:
    """The weights after the loop that every PyTorch tutorial has."""
    model = copy.deepcopy(model).train()
    optimizer = torch.optim.SGD(model.parameters(), RATE)
    for _ in range(epochs):
        for x, y in loader:
            optimizer.zero_grad()
            functional.cross_entropy(model(x), y).backward()
            optimizer.step()
    return model.state_dict()
