"""Small orders of trainings for tests: synthetic data, modules of a few hundred to some ten thousand weights."""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import fields
from typing import Any

import numpy as np
import torch
from msgspec.structs import replace
from torch import nn

from cyxnode.executor.data.columns import Columns
from cyxnode.executor.device.determinism import pin_torch
from cyxnode.executor.steps.computation import Computation
from cyxnode.executor.steps.order import CheckedOrder, check_order
from cyxnode.executor.steps.trainer import Trainer
from cyxnode.prepare.capture.capture import CapturedTraining, capture
from cyxnode.prepare.jobs.metrics import accuracy
from cyxnode.prepare.jobs.order import Recipe, order_of
from cyxnode.protocol.envelope.cid import cid_of
from cyxnode.protocol.order import TrainOrder, encode_order
from cyxnode.protocol.ports.compute import Order
from cyxnode.protocol.saved_weights import SAVED_PARTS, pack_saved
from support.training.small_programs import node, packed, value

CPU = torch.device("cpu")
pin_torch()


def small_module() -> nn.Module:
    """Convolution, batch norm and dropout: each thing that keeps buffers or draws random numbers."""
    head = nn.Flatten(), nn.Dropout(0.2), nn.Linear(64, 3)
    return nn.Sequential(nn.Conv2d(1, 4, 3, padding=1, bias=False), nn.BatchNorm2d(4), nn.ReLU(), *head)


def examples(count: int, seed: int, *, classes: int = 3, shape: tuple[int, ...] = (1, 4, 4)) -> Columns:
    """Separable synthetic examples."""
    rng = np.random.Generator(np.random.Philox(key=seed))
    y = rng.integers(0, classes, count)
    x = rng.random((count, *shape)) + y.reshape(-1, *[1] * len(shape)) * 0.3
    return Columns({"x": x.astype(np.float32), "y": y.astype(np.int64)}, as_tuple=True)


def classified(module: nn.Module, batch: dict[str, torch.Tensor]) -> dict[str, torch.Tensor]:
    """Compute the loss and accuracy, with the classes along the last dimension."""
    logits = module(batch["x"])
    flat = logits.reshape(-1, logits.shape[-1])
    labels = batch["y"].reshape(-1)
    return {"loss": nn.functional.cross_entropy(flat, labels), "accuracy": accuracy(flat, labels)}


_CAPTURED: dict[tuple[object, ...], CapturedTraining] = {}


def captured(make: Callable[[], nn.Module], train: Columns, validation: Columns, batch: int) -> CapturedTraining:
    """Capture a module with seeded initial weights. The result is cached by module and batch size."""
    key = make, batch, validation.rows
    if key not in _CAPTURED:
        torch.manual_seed(3)
        first = {name: torch.from_numpy(array[:batch].copy()) for name, array in train.items()}
        held_out = {name: torch.from_numpy(array.copy()) for name, array in validation.items()}
        _CAPTURED[key] = capture(make(), classified, first, validation=held_out)
    return _CAPTURED[key]


TRAIN = examples(64, 1)
HELD_OUT = examples(20, 2)
_RECIPE = {field.name for field in fields(Recipe)}


def make_order(
    make: Callable[[], nn.Module] = small_module,
    train: Columns = TRAIN,
    validation: Columns = HELD_OUT,
    *,
    batch: int = 8,
    saved: bytes | None = None,
    **changes: Any,
) -> tuple[TrainOrder, dict[str, bytes]]:
    """An order and its blobs: 24 steps, unless changed. `changes` are of the recipe or of the order; `saved` is a state
    to go on from."""
    recipe = {"epochs": 3, "learning_rate": 0.005, "weight_decay": 0.01, "momentum": 0.9, "seed": 11}
    recipe |= {name: changes.pop(name) for name in _RECIPE & changes.keys()}
    order, blobs = order_of(captured(make, train, validation, batch), train, validation, Recipe(**recipe))  # type: ignore[arg-type]
    if saved is not None:
        changes["first_state"] = cid_of(saved)
        blobs[cid_of(saved)] = saved
    return replace(order, **({"secret": bytes(32)} | changes)), blobs


def order_without_figures() -> tuple[TrainOrder, dict[str, bytes]]:
    """Return an order that trains normally, but whose evaluation fails."""
    order, blobs = make_order()
    document = json.loads(blobs[order.program])
    evaluation = document["evaluation"]
    loss = value(evaluation["outputs"]["loss"])
    evaluation["nodes"].append(node("reshape.default", loss, [7, 7], result=["float32", [7, 7]]))
    program = packed(document)
    return replace(order, program=cid_of(program)), {**blobs, cid_of(program): program}


def small_order(saved: bytes | None = None, **changes: Any) -> CheckedOrder:
    """Return a small order that has passed validation."""
    return check_order(*make_order(saved=saved, **changes))


def posted(**changes: Any) -> Order:
    """Return an order in its wire format."""
    order, blobs = make_order(**changes)
    return Order(encode_order(order), blobs)


def finished(
    checked: CheckedOrder, bytes_max: int = 1 << 24, device: torch.device = CPU
) -> tuple[Trainer, list[Any], Any]:
    """A trainer that has done its work, its events and its outcome."""
    trainer = Trainer(Computation(checked, device), bytes_max=bytes_max)
    events = []
    work = trainer.train()
    while True:
        try:
            events.append(next(work))
        except StopIteration as end:
            return trainer, [event for event in events if event is not None], end.value


def result_of(work: Any) -> Any:
    """What a generator returns."""
    while True:
        try:
            next(work)
        except StopIteration as end:
            return end.value


def evaluated(working: Any) -> tuple[dict[int, tuple[int, ...]], Any]:
    """The validation metrics that a session's work reports, by step, and what it can claim."""
    validations = {}
    while True:
        try:
            event = next(working)
        except StopIteration as ended:
            return validations, ended.value
        if event is not None and event.validation_micro is not None:
            validations[event.step] = event.validation_micro


def saved_blob(work: Any, leaf: int) -> bytes:
    """The checkpoint that a worker delivers for a leaf."""
    return b"".join(pack_saved(*(result_of(work.show(leaf, part)) for part in SAVED_PARTS)))
