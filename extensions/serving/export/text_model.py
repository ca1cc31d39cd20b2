"""Captures a language model trained by a job, as the graph and tensors that nodes need to serve it."""

from __future__ import annotations

from pathlib import Path

import torch

from ....executor.data.tensors import read_tensors, write_tensors
from ....executor.steps.layout import array_of
from ....prepare.capture.use import capture_model
from ....prepare.graphs.documents import parse_json, read_text
from ....prepare.graphs.modules import build_model
from ....prepare.graphs.reader import parse_graph
from ....prepare.jobs.data import load_job_data
from ....prepare.jobs.fitting import tensors_of
from ....prepare.jobs.job_file import read_trained_job
from ....prepare.jobs.module import load_weights
from ....prepare.limits import GRAPH_MAX_BYTES, JOB_DOCUMENT_MAX_BYTES
from ....protocol.errors import LocalError
from ..text.decoder import LOGITS


def captured_text_model(job_path: Path, weights_path: Path) -> tuple[bytes, bytes]:
    """Return the encoded graph and tensors of a job file's model with trained weights. Raises LocalError."""
    if job_path.suffix.lower() == ".json" and _is_bare_graph(job_path):
        return capture_graph(job_path, weights_path), weights_path.read_bytes()
    job, _ = read_trained_job(job_path, weights_path)
    captured = capture_model(job.model, tensors_of(load_job_data(job), slice(1))["x"], LOGITS)
    return captured.document, write_tensors({name: array_of(tensor) for name, tensor in captured.tensors.items()})


def _is_bare_graph(path: Path) -> bool:
    """Return whether a JSON file is a bare graph rather than a job, as `models add --torch` took in release 0.1.0."""
    document = parse_json(read_text(path, "job", JOB_DOCUMENT_MAX_BYTES), "job", JOB_DOCUMENT_MAX_BYTES)
    return isinstance(document, dict) and "nodes" in document


def capture_graph(graph_path: Path, weights_path: Path) -> bytes:
    """Capture a language model given as a JSON graph, and check that the weights match it. Raises LocalError."""
    graph = parse_graph(read_text(graph_path, "graph", GRAPH_MAX_BYTES))
    model = build_model(graph, seed=0)
    load_weights(model, weights_path)
    captured = capture_model(model, torch.zeros((1, *graph.input_shape), dtype=torch.int64), LOGITS)
    if mismatched_names := captured.tensors.keys() ^ read_tensors(weights_path.read_bytes()).keys():
        raise LocalError(f"the graph and the weights differ in the tensor {min(mismatched_names)}", field="weights")
    return captured.document
