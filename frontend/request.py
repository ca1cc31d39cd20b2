"""The frontend's entry point, which turns a job or a job file into a request for the market.

It imports torch only when there is something to capture.
"""

from __future__ import annotations

from dataclasses import replace
from os import PathLike
from pathlib import Path
from typing import TYPE_CHECKING, Any

from ..common.screen import print_notes
from ..common.text import plain
from ..protocol.errors import LocalError
from ..scheduler.buyer.request import JobRequest
from ..scheduler.buyer.terms import JobTerms, terms_of
from .spec import TrainSpec

if TYPE_CHECKING:
    from .jobs.job import Job, PreparedJob
    from .jobs.predictions import PredictJob

    Orderable = JobRequest | Job | PredictJob | str | PathLike[str]


def prepare_request(job: Orderable, **overrides: Any) -> JobRequest:
    """Capture and check a job. `overrides` replaces the job's own terms. Raises LocalError if nodes would reject it."""
    if isinstance(job, JobRequest):
        return replace(job, terms=job.terms.updated(overrides))
    terms = terms_of(overrides)
    if isinstance(job, str | PathLike):
        prepared, terms = read_training(Path(job))
        terms = terms.updated(overrides)
        if terms.nodes is not None:
            fix = f"run cyxnode submit train {job}, or call cyxnode.train"
            raise LocalError(
                "splits training into several jobs, but this call submits only one", field="nodes", fix=fix
            )
        return training_request(prepared, terms)

    from .jobs.job import load_named, prepare
    from .jobs.predictions import PredictJob, model_inputs, prediction_request

    if isinstance(job, PredictJob):
        examples = model_inputs(job.model, load_named(job.data, size=job.size))
        return prediction_request(job.model, examples, job.batch_size, terms, job.precision)
    return training_request(prepare(job), terms)


def read_training(path: Path, spec: TrainSpec | None = None) -> tuple[PreparedJob, JobTerms]:
    """Run a job file and capture its training step. The settings of `spec` replace the file's values."""
    prepared, terms, _ = capture_file((spec or TrainSpec()).updated({"job": path}))
    return prepared, terms


def capture_file(spec: TrainSpec) -> tuple[PreparedJob, JobTerms, TrainSpec]:
    """Capture the job file that `spec` names. Return it with its terms and its resolved settings."""
    import torch

    from .jobs.frozen_record import FrozenRecord, new_seed, seeded
    from .jobs.job import prepare
    from .jobs.job_file import read_job
    from .jobs.resolving import spec_of
    from .spec.graph_request import SUFFIXES
    from .trainers.settings import TrainerData

    spec.check_complete()
    path = Path(spec.value("job"))
    seed = new_seed()
    with seeded(seed):
        job, terms = read_job(path, spec.keywords())
        record = FrozenRecord(job.model, seed, has_own_seed=torch.initial_seed() != seed)
        # A graph has its own seed, and a Trainer saves its frozen weights itself.
        attach = None if path.suffix.lower() in SUFFIXES or isinstance(job.data, TrainerData) else record
        return prepare(job, attach), terms, spec_of(job, spec.given())


def training_request(prepared: PreparedJob, terms: JobTerms, *, quiet: bool = False) -> JobRequest:
    """Build the request for a prepared job, and show its notes about the data unless `quiet` is set."""
    from .jobs.order import request_of

    terms = replace(terms, name=terms.name or type(prepared.model).__name__)
    request = request_of(prepared.order, prepared.blobs, terms)
    if not quiet:
        print_notes(map(plain, prepared.notes))
    return request
