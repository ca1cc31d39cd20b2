"""Refuses to buy the predictions of a model whose weights are random, unless that is clearly meant."""

from __future__ import annotations

from collections.abc import Collection
from weakref import WeakKeyDictionary

import torch
from torch import nn

from ...protocol.errors import LocalError
from ..capture.placeholders import has_values
from .definition import Job
from .rebuilding import Rebuilder, differing_names

LAST_JOBS = WeakKeyDictionary[nn.Module, str]()
"""The last job that has trained each module of this process. Training itself leaves a module unchanged."""
_CHOSEN_SEED_LIMIT = 2**32  # The seed that PyTorch draws at its start has 53 bits or more.
_CHANCE_MIN = 1e-6  # Random values that stay this unusually far inside their range count as trained.
_ROUNDING = 2**-8  # of a cast to bf16


def check_module_is_trained(module: nn.Module) -> None:
    """Raise LocalError for a module that is as it was created, unless a program that has not trained it has a seed."""
    job = LAST_JOBS.get(module)
    if (job or torch.initial_seed() >= _CHOSEN_SEED_LIMIT) and _is_as_created(module):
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
            if is_deliberate or not _is_as_created(job.model):
                return
        elif not differing_names(weights, dict(rebuilt.named_parameters())):
            return
    fix = "train it, and give the result as --weights FILE, or load weights in the job file"
    if last_result:
        fix = f"for the file's last result, give --weights {last_result}"
    elif rebuilder is not None and not is_for_training:
        fix += "; to use random ones on purpose, call torch.manual_seed there"
    raise LocalError("is not given, and the model's own weights are random", field="weights", fix=fix)


def _is_as_created(module: nn.Module) -> bool:
    """Return whether all trainable linear and convolutional layers still have PyTorch's default initialization."""
    layers = (layer for layer in module.modules() if isinstance(layer, nn.Linear | nn.modules.conv._ConvNd))
    weights = [weight for layer in layers if (weight := layer._parameters.get("weight")) is not None]
    weights = [weight for weight in weights if weight.requires_grad and has_values(weight)]
    return bool(weights) and all(map(_has_default_values, weights))


def _has_default_values(weight: torch.Tensor) -> bool:
    """Return whether a weight was written once, with values that just fill the range up to 1 / sqrt(fan_in).

    Loading and training write it again. Assigning to `.data` does not count as a write, so the range is checked too.
    """
    if nn.parameter.is_lazy(weight) or weight.is_inference() or weight._version != 1 or not weight.numel():
        return False
    filled_share = float(weight.detach().abs().max()) * weight[0].numel() ** 0.5
    return bool(_CHANCE_MIN ** (1 / weight.numel()) - _ROUNDING <= filled_share <= 1 + _ROUNDING)
