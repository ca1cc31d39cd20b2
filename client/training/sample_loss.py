"""The loss of candidate weights on a sample of the training data, computed on the buyer's machine."""

from __future__ import annotations

import math
import warnings

import numpy as np
import torch
from torch.nn.modules.batchnorm import _BatchNorm

from ...executor.data.columns import Columns
from ...executor.data.token_stream import TokenBatches
from ...executor.program.check import CheckedGraph
from ...executor.program.work import pass_mflop
from ...executor.steps.layout import array_of
from ...prepare.capture.placeholders import is_shapes_only
from ...prepare.capture.untouched import preserve_state
from ...prepare.jobs.fitting import tensors_of
from ...prepare.jobs.job import PreparedJob
from ...prepare.jobs.module import mixing_types, on_model_device, using_weights
from .measuring import mean_metrics
from .outer_step import TryWeights, Weights

SAMPLE_MFLOP = 10_000  # budget for one forward pass over the sample: about two seconds on a CPU core
SAMPLE_ROWS_MIN = 64
SAMPLE_ROWS_MAX = 512


def sample_loss(prepared: PreparedJob, training: CheckedGraph) -> TryWeights | None:
    """Return a function that evaluates weights on a fixed sample of the training data.

    Returns None if the model cannot run on this machine, the stored examples are padded, or a useful sample would take
    too long.
    """
    rows = min(SAMPLE_ROWS_MAX, int(SAMPLE_MFLOP * training.rows / pass_mflop(training)))
    if rows < SAMPLE_ROWS_MIN or is_shapes_only(prepared.model) or _is_padded(prepared):
        return None
    sample = _sample(prepared, rows, training.rows)

    def try_weights(weights: Weights) -> tuple[float, Weights]:
        try:
            if isinstance(sample, Columns):
                with using_weights(prepared.model, weights):
                    weights = weights | _norm_statistics(prepared, sample, weights)
            with using_weights(prepared.model, weights):
                return mean_metrics(prepared.step, prepared.model, sample)["loss"], weights
        except Exception as error:  # the user's code may need its own batch size; a paid round must not be lost
            warnings.warn(f"the outer step could not be checked, so weights are only averaged: {error}", stacklevel=1)
            return math.nan, weights

    return try_weights


def _sample(prepared: PreparedJob, rows: int, batch_rows: int) -> Columns | TokenBatches:
    if prepared.tokens is not None:
        batches = prepared.tokens.train
        return batches.share(range(1), np.arange(min(batches.batches_per_epoch, math.ceil(rows / batch_rows))))
    indices = np.random.default_rng(prepared.order.seed).permutation(prepared.train.rows)[:rows]
    return prepared.train.take(np.sort(indices))


def _is_padded(prepared: PreparedJob) -> bool:
    """Return whether some stored examples have padding that their batches trim."""
    shapes = () if prepared.plan is None else prepared.plan.shapes
    return len({tuple(column[1:] for column in shape) for shape in shapes}) > 1


def _norm_statistics(prepared: PreparedJob, sample: Columns, weights: Weights) -> Weights:
    """Recompute, from `sample`, the running mean and variance of each batch norm that training updates."""
    model = prepared.model
    norms = {}
    for name, module in model.named_modules():
        prefix = f"{name}." if name else ""
        if isinstance(module, _BatchNorm) and f"{prefix}running_mean" in weights:
            norms[prefix] = module
    if not norms:
        return {}
    with preserve_state(model), mixing_types(model), torch.no_grad():
        model.eval()
        for norm in norms.values():
            norm.train().momentum = 1.0
        prepared.step(model, on_model_device(model, tensors_of(sample, slice(None))))
        return {
            prefix + name: array_of(norm.get_buffer(name).clone())
            for prefix, norm in norms.items()
            for name in ("running_mean", "running_var")
        }
