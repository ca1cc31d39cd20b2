"""The entry of the frontend: from a job, or a file that describes one, to the request that the market gets.

It imports torch only when there is something to capture.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from os import PathLike
from pathlib import Path
from typing import TYPE_CHECKING, Any

from ..common.screen import tell
from ..common.text import plain
from ..protocol.errors import LocalError
from ..protocol.units import Precision
from ..scheduler.buyer.request import JobRequest
from ..scheduler.buyer.terms import JobTerms, terms_of

if TYPE_CHECKING:
    from .jobs.job import Job, PreparedJob
    from .jobs.predictions import PredictJob

    Orderable = JobRequest | Job | PredictJob | str | PathLike[str]


def prepare_request(job: Orderable, **given: Any) -> JobRequest:
    """Capture and check a job. The terms that are `given` replace its own. Raises LocalError for whatever no node would
    take."""
    if isinstance(job, JobRequest):
        return replace(job, terms=job.terms.updated(given))
    terms = terms_of(given)
    if isinstance(job, str | PathLike):
        prepared, terms = read_training(Path(job), given)
        if terms.nodes is not None:
            fix = f"run cyxnode submit train {job}, or call cyxnode.train"
            raise LocalError("makes several jobs, and this call submits one", field="nodes", fix=fix)
        return training_request(prepared, terms)

    from .jobs.job import load_named, prepare
    from .jobs.predictions import PredictJob, model_inputs, prediction_request

    if isinstance(job, PredictJob):
        examples = model_inputs(job.model, load_named(job.data, size=job.size))
        return prediction_request(job.model, examples, job.batch_size, terms, job.precision)
    return training_request(prepare(job), terms)


def read_training(
    path: Path,
    given: Mapping[str, Any] | None = None,
    precision: Precision | None = None,
    gpus: int | None = None,
    recipe: Mapping[str, Any] | None = None,
) -> tuple[PreparedJob, JobTerms]:
    """Run a job file and capture its training. The terms that are `given`, `precision`, `gpus` and the fields of
    `recipe` replace its own."""
    import torch

    from .graphs.request import SUFFIXES
    from .jobs.frozen_record import FrozenRecord, new_seed, seeded
    from .jobs.job import prepare
    from .jobs.job_file import read_job

    with seeded(seed := new_seed()):
        job, terms = read_job(path, precision, gpus)
        job = replace(job, recipe=replace(job.recipe, **recipe or {}))
        record = FrozenRecord(job.model, seed, has_own_seed=torch.initial_seed() != seed)
        attach = None if path.suffix.lower() in SUFFIXES else record  # a graph has its own seed
        return prepare(job, attach), terms.updated(given or {})


def training_request(prepared: PreparedJob, terms: JobTerms, *, quiet: bool = False) -> JobRequest:
    """Of a training that is captured. Unless it is `quiet`, it tells the user what was changed in the data."""
    from .jobs.order import request_of

    terms = replace(terms, name=terms.name or type(prepared.model).__name__)
    request = request_of(prepared.order, prepared.blobs, terms)
    if not quiet:
        tell(map(plain, prepared.notes))
    return request
