"""Refuses to buy the predictions of a model whose weights are random, unless that is clearly meant."""

from __future__ import annotations

from collections.abc import Collection
from weakref import WeakKeyDictionary

import torch
from torch import nn

from ...protocol.errors import LocalError
from ..capture.placeholders import has_values
from .definition import Job
from .random_weights import has_random_weights
from .rebuilding import Rebuilder, differing_names

LAST_JOBS = WeakKeyDictionary[nn.Module, str]()
"""The last job that has trained each module of this process. Training itself leaves a module unchanged."""
_CHOSEN_SEED_LIMIT = 2**32  # The seed that PyTorch draws at its start has 53 bits or more.


def check_module_is_trained(module: nn.Module) -> None:
    """Raise LocalError for a module that is as it was created, unless a program that has not trained it has a seed."""
    job = LAST_JOBS.get(module)
    if (job or torch.initial_seed() >= _CHOSEN_SEED_LIMIT) and has_random_weights(module):
        fix = "load its weights; to use random ones on purpose, call torch.manual_seed first"
        if job:
            fix = f"the trained ones are in the run of job {job}: call run.load_into(model), or run.predict"
        raise LocalError("has the random weights with which it was created", field="model", fix=fix)


def check_file_is_trained(
    job: Job, used_names: Collection[str], rebuilder: Rebuilder | None, last_result: str | None
) -> None:
    """Raise LocalError if a job file's model predicts with random weights. A model graph has no `rebuilder`.

    A seed makes random weights deliberate, except in a file that is for training, where it serves to repeat a run.
    """
    is_for_training = bool(last_result or job.loss or job.recipe.explicit - {"precision", "seed"})
    if rebuilder is not None:
        weights = {
            name: weight
            for name, weight in job.model.named_parameters()
            if weight.requires_grad and has_values(weight) and name in used_names and weight not in rebuilder.loaded
        }
        if not weights:
            return
        rebuilt = rebuilder.model(with_other_seeds=is_for_training)
        if isinstance(rebuilt, LocalError):
            is_deliberate = not is_for_training and torch.initial_seed() < _CHOSEN_SEED_LIMIT
            if is_deliberate or not has_random_weights(job.model):
                return
        elif not differing_names(weights, dict(rebuilt.named_parameters())):
            return
    fix = "train it, and give the result as --weights FILE, or load weights in the job file"
    if last_result:
        fix = f"for the file's last result, give --weights {last_result}"
    elif rebuilder is not None and not is_for_training:
        fix += "; to use random ones on purpose, call torch.manual_seed there"
    raise LocalError("is not given, and the model's own weights are random", field="weights", fix=fix)
