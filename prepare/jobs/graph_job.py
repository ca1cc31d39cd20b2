"""Converts a `GraphSpec` into a `Job`."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from torch import Tensor, nn
from torch.nn import functional

from ...protocol.errors import LocalError
from ...scheduler.buyer.terms import TERMS
from ..graphs.modules import build_model
from ..graphs.reader import JsonGraph, check_batch, check_trainable_id, parse_graph
from ..spec import GraphSpec
from .definition import Job
from .settings import job_and_rest


def graph_job(spec: GraphSpec) -> tuple[Job, dict[str, Any]]:
    """Return the job and its terms, in the form that `terms_of` accepts.

    Raises LocalError. The caller must have checked that `dataset_uri` is safe to read.
    """
    spec.check_complete()
    graph = parse_graph(spec.value("model_definition"))
    for node in graph.nodes:
        check_trainable_id(node)
    try:
        job, terms = job_and_rest({**spec.keywords(), "model": None, "data": spec.dataset_uri}, TERMS)
        check_batch(graph, spec.value("batch_size"), "batch_size")
        job = _with_classes_last(job, graph)
    except LocalError as error:
        raise LocalError(error.message, field=f"hyperparameters.{error.field}", fix=error.fix) from None
    return replace(job, model=build_model(graph, job.recipe.seed)), terms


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
