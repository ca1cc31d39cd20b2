"""Captures the runs of a sweep, and refuses one whose runs could not be compared. Nothing is ordered."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from hashlib import sha256
from pathlib import Path
from typing import Any

from ...prepare.spec import UNSET, FinetuneSpec, JobSpec
from ...protocol.errors import LocalError
from ...protocol.order import TrainOrder
from ...scheduler.buyer.request import JobRequest
from ...scheduler.buyer.terms import JobTerms
from ..requester.job_index import open_job_index
from ..runs.plan import RunPlan
from ..runs.sweep_driver import sweep_names
from .preflight import check_data, check_finetuning, check_path
from .variants import plans_for


def check_sweep(spec: JobSpec, name: str, run_count: int, identity: Path) -> None:
    """Raise LocalError for what rules out a sweep and needs no capture, such as a name that is taken."""
    if isinstance(spec, FinetuneSpec):
        check_finetuning(spec)
    else:
        check_path(getattr(spec, "job", None) or None, "job", "give the path of a Python file")
        check_data(spec.validation)
    if spec.tensorboard:
        fix = "leave it out, then run: cyxnode job watch RUN --report-to tensorboard"
        raise LocalError("does not work with a sweep", field="tensorboard", fix=fix)
    _check_terms(spec.terms())
    with open_job_index(identity.parent, identity.name) as job_index:
        sweep_names(name, run_count, job_index.run_names())


def sweep_plans(spec: JobSpec, grid: Sequence[Mapping[str, Any]], **options: Any) -> list[RunPlan]:
    """Return a plan for each entry of `grid`, without a name or a folder. `options` are those of `plans_for`."""
    plans = plans_for(spec, [{**swept, "run_name": UNSET, "output": UNSET} for swept in grid], **options)
    _check_terms(plans[0].request.terms)  # A job file has terms of its own.
    check_same_validation([plan.request for plan in plans])
    return plans


def _check_terms(terms: JobTerms) -> None:
    if terms.nodes:
        raise LocalError("does not work with a sweep, whose runs each take one node", field="nodes", fix="leave it out")
    if terms.report_to not in (None, (), ("none",)):
        fix = "set it to none, then run: cyxnode job watch RUN --report-to …"
        raise LocalError("does not work with a sweep", field="report_to", fix=fix)


def check_same_validation(requests: Sequence[JobRequest]) -> None:
    """Raise LocalError unless all runs are evaluated on the same rows."""
    contents, row_counts = zip(*map(_validation_rows, requests), strict=True)
    if len(set(contents)) > 1:
        fix = "choose the validation set with a fixed seed, and independently of the swept settings"
        raise LocalError("the runs would have different validation sets", field="validation", fix=fix)
    if len(set(row_counts)) > 1:
        counts = " or ".join(f"{count:,}" for count in sorted(set(row_counts)))
        message = f"the runs would be evaluated on {counts} rows, since rows that fill no batch are left out"
        fix = "give a validation set whose size is a multiple of each batch size, or one batch size"
        raise LocalError(message, field="batch_size", fix=fix)


def _validation_rows(request: JobRequest) -> tuple[str, int]:
    """Return a hash of a run's validation examples, however they are batched, and how many of them it evaluates."""
    from ...executor.data.examples import read_examples
    from ...executor.data.tensors import read_tensors
    from ...executor.program.check import read_program

    order = request.order
    assert isinstance(order, TrainOrder)
    if order.validation is None:
        fix = "give validation, such as 0.1"
        raise LocalError("is missing, and a sweep ranks its runs by the validation loss", field="validation", fix=fix)
    blob = request.blobs[order.validation]
    if order.data_format == "token_stream":
        tensors = read_tensors(blob)
        return sha256(tensors["tokens"].data).hexdigest(), len(tensors["members"])
    program = read_program(request.blobs[order.program])
    rows = len(read_examples(blob, program.document, program.evaluation.graph, part="validation"))
    return order.validation, rows - rows % program.evaluation.rows
