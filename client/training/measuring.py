"""Metrics that need all held-out examples together: computed here, once the trained weights are."""

from __future__ import annotations

import math
import warnings
from collections.abc import Iterator, Mapping

import torch
from torch import Tensor, nn

from ...executor.data.columns import Columns
from ...executor.data.tensors import Array, read_tensors
from ...executor.data.token_stream import TokenBatches
from ...executor.program.check import LOSS_ITEMS, METRIC_ITEMS
from ...frontend.capture.placeholders import is_shapes_only
from ...frontend.capture.untouched import untouched
from ...frontend.jobs.class_loss import counting_items
from ...frontend.jobs.fitting import Step, tensors_of
from ...frontend.jobs.job import PreparedJob
from ...frontend.jobs.metrics import PERPLEXITY
from ...frontend.jobs.module import mixing_types, on_model_device, using_weights
from ...frontend.jobs.predictions import model_inputs
from ..limits import EVALUATION_BATCH
from .predict import outputs


def measured_whole(prepared: PreparedJob, weights: bytes | memoryview) -> dict[str, float]:
    """By name; `weights` are what came back. Empty when nothing was held out, and with a warning when the module fails:
    a result that is paid is not lost for its metrics."""
    if prepared.held_out is None or not prepared.whole_metrics:
        return {}
    try:
        return _measured(prepared, prepared.held_out, weights)
    except Exception as error:  # whatever the user's own code raises
        warnings.warn(f"{', '.join(prepared.whole_metrics)} could not be computed: {error}", stacklevel=2)
        return {}


def _measured(prepared: PreparedJob, held_out: Columns, weights: bytes | memoryview) -> dict[str, float]:
    found = dict[str, float]()
    module = prepared.model
    with using_weights(module, read_tensors(weights)):
        if PERPLEXITY in prepared.whole_metrics:
            found[PERPLEXITY] = math.exp(mean_metrics(prepared.step, module, _validation_set(prepared))["loss"])
        if compared := {name: measure for name, measure in prepared.whole_metrics.items() if measure is not None}:
            output = outputs(module, model_inputs(module, held_out))
            target = tensors_of(held_out, slice(None))["y"]
            found |= {name: float(measure(output, target)) for name, measure in compared.items()}
    return found


def measured_means(prepared: PreparedJob, weights: Mapping[str, Array]) -> dict[str, float]:
    """Loss and metrics of a step with these weights, as means over all held-out examples; empty without any, and
    where the model cannot run on this machine."""
    if prepared.held_out is None or is_shapes_only(prepared.model):
        return {}
    with using_weights(prepared.model, weights):
        return mean_metrics(prepared.step, prepared.model, _validation_set(prepared))


def _validation_set(prepared: PreparedJob) -> Columns | TokenBatches:
    data = prepared.held_out if prepared.tokens is None else prepared.tokens.held_out
    assert data is not None
    return data


def _batches_of(data: Columns | TokenBatches) -> Iterator[dict[str, Tensor]]:
    if isinstance(data, TokenBatches):
        return (tensors_of(data.batch(number), slice(None)) for number in range(data.batches_per_epoch))
    return (tensors_of(data, slice(first, first + EVALUATION_BATCH)) for first in range(0, data.rows, EVALUATION_BATCH))


def mean_metrics(step: Step, module: nn.Module, data: Columns | TokenBatches) -> dict[str, float]:
    """Over all examples, the loss first. A loss for classes and its metrics are means over the labelled targets."""
    total = dict[str, float]()
    items = 0.0
    counted = counting_items(step, lambda _: True)
    with untouched(module), mixing_types(module), torch.no_grad():
        module.eval()
        for batch in _batches_of(data):
            found = counted(module, on_model_device(module, batch))
            figures = {"loss": found} if isinstance(found, Tensor) else dict(found)
            weight = float(figures.pop(LOSS_ITEMS, len(next(iter(batch.values())))))
            items += weight
            for name, value in figures.items():
                if value.dim() == 0 and name != METRIC_ITEMS:
                    total[name] = total.get(name, 0.0) + weight * float(value)
    return {name: value / (items or 1) for name, value in total.items()}
