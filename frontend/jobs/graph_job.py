"""Converts a `GraphJobRequest` into a `Job`."""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any

from torch import Tensor, nn
from torch.nn import functional

from ...protocol.errors import LocalError
from ...protocol.units import parse_max_cost
from ..graphs.modules import build_model
from ..graphs.reader import JsonGraph, check_batch, parse_graph
from ..graphs.request import GraphJobRequest
from .aliases import resolve_aliases
from .definition import Job
from .recipe import whole
from .settings import RECIPE_NAMES, job_and_rest, nearest

_COLUMN_NAMES = frozenset({"target", "inputs", "categorical"})
HYPERPARAMETERS = RECIPE_NAMES | _COLUMN_NAMES | {"batch_size", "loss", "metrics", "validation", "size", "patience"}
"""The settings that a request may contain.

Requests may be untrusted, so no setting names a file. `patience` counts evaluations, not epochs.
"""
_DEVICES = {"any": "", "": "", "cpu": "cpu", "cuda": "cuda", "gpu": "cuda"}


def graph_job(request: GraphJobRequest) -> tuple[Job, dict[str, Any]]:
    """Return the job and its terms, in the form that `terms_of` accepts.

    Raises LocalError. The caller must have checked that `dataset_uri` is safe to read.
    """
    if request.job_type.lower() not in ("training", "train"):
        raise LocalError("is not a job type that a model graph supports", field="job_type", fix='write "training"')
    graph = parse_graph(request.model_definition)
    if (device := _DEVICES.get(request.required_device.lower())) is None:
        raise LocalError("is not a device type", field="required_device", fix="cpu, cuda or any")
    try:
        parse_max_cost(request.payment_amount)
    except LocalError as error:
        raise LocalError(error.message, field="payment_amount", fix=error.fix) from None
    try:
        settings = _settings(request.hyperparameters)
        job, terms = job_and_rest({**settings, "model": None, "data": request.dataset_uri}, {"patience"})
        check_batch(graph, whole("batch_size", settings.get("batch_size", int(job.batch_size)), 1, 2**31), "batch_size")
        job = _with_classes_last(job, graph)
        seed = whole("seed", job.recipe.seed, 0, 2**53)
    except LocalError as error:
        raise LocalError(error.message, field=f"hyperparameters.{error.field}", fix=error.fix) from None
    terms |= {"budget": request.budget, "max_cost": request.payment_amount, "required_device": device}
    terms |= {"memory_mb": request.memory_mb, "region": request.region, "instalment": request.instalment}
    return replace(job, model=build_model(graph, seed)), terms


def _with_classes_last(job: Job, graph: JsonGraph) -> Job:
    """Adapt the loss for sequence outputs: a graph puts classes last, but PyTorch expects them in dimension 1."""
    if len(graph.output_shape) == 1 or job.loss not in (None, "cross_entropy"):
        return job
    if job.loss is None and graph.input_dtype != "int64":
        message = f"is not given, and an output of shape {list(graph.output_shape)} may be classes or numbers"
        raise LocalError(message, field="loss", fix="cross_entropy, mse or mae")
    names = (job.metrics,) if isinstance(job.metrics, str) else job.metrics or ()
    if any(name not in ("accuracy", "perplexity") for name in names):
        raise LocalError("do not apply to a sequence of classes", field="metrics", fix="accuracy or perplexity")
    return replace(job, loss=_sequence_loss, metrics=[name for name in names if name != "accuracy"])


def _sequence_loss(module: nn.Module, batch: Mapping[str, Tensor]) -> dict[str, Tensor]:
    logits = module(batch["x"]).flatten(0, -2)
    targets = batch["y"].flatten().long()
    accuracy = (logits.argmax(-1) == targets).sum() / (targets >= 0).sum().clamp(min=1)
    return {"loss": functional.cross_entropy(logits, targets), "accuracy": accuracy}


def _settings(hyperparameters: dict[str, Any]) -> dict[str, Any]:
    settings = resolve_aliases(
        {
            name: raw_value if name in _COLUMN_NAMES else _parse_string(raw_value)
            for name, raw_value in hyperparameters.items()
        }
    )
    for name in sorted(settings.keys() - HYPERPARAMETERS):
        suggestion = nearest(name, HYPERPARAMETERS)
        fix = f"rename it to {suggestion}" if suggestion else "leave it out; see docs/graph.md"
        raise LocalError("is not a hyperparameter", field=ascii(name[:60])[1:-1], fix=fix)
    if type(settings.get("validation", 0)) not in (int, float):
        raise LocalError("is not a fraction of the data", field="validation", fix="a number from 0 to below 1")
    return {name: tuple(value) if isinstance(value, list) else value for name, value in settings.items()}


def _parse_string(value: Any) -> Any:
    """Parse a string as JSON if possible, since clients with string-only maps send "0.001" and "true"."""
    if isinstance(value, str):
        with suppress(ValueError, RecursionError):
            return json.loads(value)
    return value
