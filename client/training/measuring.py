"""Computes validation metrics on the buyer's machine, such as those that need the whole validation set at once."""

from __future__ import annotations

import math
import warnings
from collections.abc import Iterator, Mapping

import torch
from torch import Tensor, nn

from ...executor.data.columns import Columns
from ...executor.data.tensors import Array, read_saved_tensors
from ...executor.data.token_stream import TokenBatches
from ...executor.program.check import LOSS_ITEMS, METRIC_ITEMS
from ...prepare.capture.placeholders import is_shapes_only
from ...prepare.capture.untouched import preserve_state
from ...prepare.jobs.class_loss import Step, counting_items
from ...prepare.jobs.fitting import tensors_of
from ...prepare.jobs.job import PreparedJob
from ...prepare.jobs.metrics import PERPLEXITY
from ...prepare.jobs.module import mixing_types, on_model_device, using_weights
from ...prepare.jobs.predictions import model_inputs
from ..limits import EVALUATION_BATCH
from .predict import outputs


def dataset_metrics(prepared: PreparedJob, weights: bytes | memoryview) -> dict[str, float]:
    """Return the whole-dataset metrics of the trained `weights` by name, or none without a validation set.

    If the model raises an exception, this only warns, so that a failing metric never loses a paid result.
    """
    if prepared.held_out is None or not prepared.dataset_metrics:
        return {}
    try:
        return _compute_metrics(prepared, prepared.held_out, weights)
    except Exception as error:  # the user's code may raise anything
        warnings.warn(f"{', '.join(prepared.dataset_metrics)} could not be computed: {error}", stacklevel=2)
        return {}


def _compute_metrics(prepared: PreparedJob, validation: Columns, weights: bytes | memoryview) -> dict[str, float]:
    metrics = dict[str, float]()
    module = prepared.model
    with using_weights(module, read_saved_tensors(weights)[0]):
        if PERPLEXITY in prepared.dataset_metrics:
            metrics[PERPLEXITY] = math.exp(mean_metrics(prepared.step, module, _validation_set(prepared))["loss"])
        if metric_functions := {
            name: measure for name, measure in prepared.dataset_metrics.items() if measure is not None
        }:
            output = outputs(module, model_inputs(module, validation))
            target = tensors_of(validation, slice(None))["y"]
            metrics |= {name: float(measure(output, target)) for name, measure in metric_functions.items()}
    return metrics


def validation_means(prepared: PreparedJob, weights: Mapping[str, Array]) -> dict[str, float]:
    """Return the mean validation loss and step metrics of `weights`.

    The result is empty if there is no validation set or the model cannot run on this machine.
    """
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
    """Average the loss and the step's metrics over `data`, with the loss as the first entry.

    A classification loss and its metrics are averaged over the labelled targets only.
    """
    total = dict[str, float]()
    items = 0.0
    counting_step = counting_items(step, lambda _: True)
    with preserve_state(module), mixing_types(module), torch.no_grad():
        module.eval()
        for batch in _batches_of(data):
            output = counting_step(module, on_model_device(module, batch))
            metrics = {"loss": output} if isinstance(output, Tensor) else dict(output)
            weight = float(metrics.pop(LOSS_ITEMS, len(next(iter(batch.values())))))
            items += weight
            for name, value in metrics.items():
                if value.dim() == 0 and name != METRIC_ITEMS:
                    total[name] = total.get(name, 0.0) + weight * float(value)
    return {name: value / (items or 1) for name, value in total.items()}
