"""This package's entry point, which turns a job or a job file into a request for the market.

It imports torch only when there is something to capture.
"""

from __future__ import annotations

import warnings
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from os import PathLike
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeAlias

from ..common.phases import reporting_phases
from ..common.screen import print_notes
from ..common.text import plain
from ..protocol.errors import LocalError
from ..scheduler.buyer.request import JobRequest
from ..scheduler.buyer.terms import JobTerms, terms_of
from .jobs.job_request import CachedJob, checked_request
from .spec import GraphSpec, TrainSpec

if TYPE_CHECKING:
    from .jobs.job import Job, PreparedJob
    from .jobs.predictions import PredictJob

    Orderable: TypeAlias = JobRequest | Job | PredictJob | str | PathLike[str]


def prepare_request(job: Orderable, **overrides: Any) -> JobRequest:
    """Capture and check a job. `overrides` replaces the job's own terms. Raises LocalError if nodes would reject it."""
    return capture_request(job, **overrides)[0]


def capture_request(job: Orderable, **overrides: Any) -> tuple[JobRequest, PreparedJob | None]:
    """Return the request like `prepare_request`, and the prepared job if a training was captured for it."""
    if isinstance(job, JobRequest):
        return replace(job, terms=job.terms.updated(overrides)), None
    terms = terms_of(overrides)
    if isinstance(job, str | PathLike):
        prepared, terms = read_training(Path(job))
        terms = terms.updated(overrides)
        if terms.nodes is not None:
            fix = f"run cyxnode submit train {job}, or call cyxnode.train"
            raise LocalError(
                "splits training into several jobs, but this call submits only one", field="nodes", fix=fix
            )
        return training_request(prepared, terms), prepared

    from .jobs.job import load_named
    from .jobs.predictions import PredictJob, model_inputs, prediction_request
    from .jobs.untrained import check_module_is_trained

    if isinstance(job, PredictJob):
        examples = model_inputs(job.model, load_named(job.data, size=job.size))
        check_module_is_trained(job.model)
        return prediction_request(job.model, examples, job.batch_size, terms, job.precision), None
    prepared = capture_job(job)
    return training_request(prepared, terms), prepared


def capture_job(job: Job) -> PreparedJob:
    """Capture a job of Python objects, and note those of its settings that can be written down."""
    from .jobs.job import prepare

    return _with_python_origin(prepare(job), job)


def capture_calls(calls: Sequence[Mapping[str, Any]]) -> list[tuple[PreparedJob, JobTerms]]:
    """Capture the keywords of several calls of `train`, which differ only in late settings."""
    from .jobs.job_file import OTHER_NAMES
    from .jobs.settings import job_and_rest

    first_job, terms = job_and_rest(calls[0], OTHER_NAMES)
    captured = [(prepared := capture_job(first_job), terms_of(terms))]
    for keywords in calls[1:]:
        with _quietly():
            job, terms = job_and_rest({**keywords, **_recorded_batches(first_job)}, OTHER_NAMES)
        if _can_share(first_job, job):
            captured.append((_with_python_origin(prepared.with_optimization(job.recipe), job), terms_of(terms)))
        else:
            captured += capture_calls([keywords])
    return captured


def _with_python_origin(prepared: PreparedJob, job: Job) -> PreparedJob:
    from .jobs.origin import Origin, job_objects
    from .jobs.resolving import spec_of

    try:
        return replace(prepared, origin=Origin(TrainSpec(), spec_of(job), job_objects(job)))
    except LocalError:  # A `Job` may hold a value that no spec allows, which is no reason to refuse it.
        return replace(prepared, origin=Origin(TrainSpec(), TrainSpec(), job_objects(job)))


def capture_graph(spec: GraphSpec) -> tuple[PreparedJob, JobTerms]:
    """Build and capture a model graph. The caller must have checked that its `dataset_uri` is safe to read."""
    return capture_graphs([spec])[0]


def capture_graphs(specs: Sequence[GraphSpec]) -> list[tuple[PreparedJob, JobTerms]]:
    """Capture model graphs like `capture_graph`, which differ only in late settings."""
    from .jobs.graph_job import graph_job
    from .jobs.job import prepare
    from .jobs.origin import Origin

    captured: list[tuple[PreparedJob, JobTerms]] = []
    for spec in specs:
        job, terms = graph_job(spec)
        prepared = captured[0][0].with_optimization(job.recipe) if captured else prepare(job)
        captured.append((replace(prepared, origin=Origin(spec, spec.resolved())), terms_of(terms)))
    return captured


def read_training(
    path: Path, spec: TrainSpec | None = None, *, script_continues: bool = False
) -> tuple[PreparedJob, JobTerms]:
    """Run a job file and capture its training step. The settings of `spec` replace the file's values."""
    prepared, terms, _ = capture_file((spec or TrainSpec()).updated({"job": path}), script_continues=script_continues)
    return prepared, terms


def capture_file(
    spec: TrainSpec, seed: int | None = None, *, script_continues: bool = False
) -> tuple[PreparedJob, JobTerms, TrainSpec]:
    """Capture the job file that `spec` names. Return it with its terms and its resolved settings.

    The file runs with `seed`, or else with a random one. `script_continues` says that a Trainer's script goes on after
    the job, and so saves its frozen weights itself.
    """
    return capture_files([spec], seed, script_continues=script_continues)[0]


def capture_files(
    specs: Sequence[TrainSpec], seed: int | None = None, *, script_continues: bool = False
) -> list[tuple[PreparedJob, JobTerms, TrainSpec]]:
    """Capture a job file like `capture_file`, once for several specs that differ only in late settings."""
    import torch

    from .capture.placeholders import NeedsWeights
    from .jobs.frozen_record import FrozenRecord, new_seed, seeded
    from .jobs.job import prepare
    from .jobs.job_file import JobFile, read_job
    from .jobs.origin import Origin, job_objects
    from .jobs.random_frozen import random_frozen
    from .jobs.rebuilding import Rebuilder
    from .jobs.resolving import spec_of
    from .script_offer import offering_script_job
    from .spec.graph_request import SUFFIXES
    from .trainers.deferred_weights import has_deferred_weights, load_deferred
    from .trainers.settings import TrainerData

    spec = specs[0]
    spec.check_complete()
    path = Path(spec.value("job"))
    seed = new_seed() if seed is None else seed
    rebuilder = Rebuilder(path, spec.value("script_args") or ())
    with seeded(seed), offering_script_job(path):
        with rebuilder.loaded.recording():
            job_file = JobFile(path, spec.keywords())
            job, terms = job_file.job(spec.keywords())
        record = FrozenRecord(job.model, seed, has_own_seed=torch.initial_seed() != seed)
        is_graph = path.suffix.lower() in SUFFIXES  # It has its own seed.
        is_trainer = isinstance(job.data, TrainerData)
        attach = None if is_graph or is_trainer else record
        try:
            prepared = prepare(job, attach)
        except NeedsWeights:
            if not has_deferred_weights(job.model):
                raise
            load_deferred(job.model.parameters())
            prepared = prepare(job, attach)
        kept: dict[str, torch.Tensor] = {}
        notes: list[str] = []
        if not (is_graph or (is_trainer and script_continues)):
            kept, notes = random_frozen(job.model, prepared.captured, rebuilder, has_own_seed=record.has_own_seed)
        if kept:
            with warnings.catch_warnings(action="ignore"):  # The first capture has issued them.
                if isinstance(job.data, Iterator) or isinstance(job.validation, Iterator):  # It is used up.
                    new_job = read_job(path, spec.keywords())[0]
                    job = replace(job, data=new_job.data, validation=new_job.validation)
                prepared = prepare(job, replace(record, kept=kept))
            prepared = replace(prepared, notes=(*prepared.notes, *notes))

    def described(
        prepared: PreparedJob, job: Job, terms: JobTerms, spec: TrainSpec
    ) -> tuple[PreparedJob, JobTerms, TrainSpec]:
        resolved = spec_of(job, spec.given())
        return replace(prepared, origin=Origin(spec, resolved, job_objects(job), script_seed=seed)), terms, resolved

    captured = [described(prepared, job, terms, spec)]
    for spec in specs[1:]:
        with _quietly():
            variant, terms = job_file.job(spec.keywords() | _recorded_batches(job))
        if _can_share(job, variant):
            captured.append(described(prepared.with_optimization(variant.recipe), variant, terms, spec))
        else:
            captured.append(capture_file(spec, seed, script_continues=script_continues))
    return captured


@contextmanager
def _quietly() -> Iterator[None]:
    """Hide the phases and warnings that the first variant has shown."""
    with reporting_phases(None), warnings.catch_warnings(action="ignore"):
        yield


def _recorded_batches(job: Job) -> dict[str, Any]:
    """Return the setting that keeps a job's Trainer from reading its data again."""
    from .trainers.settings import TrainerData

    return {"data": job.data} if isinstance(job.data, TrainerData) else {}


def _can_share(job: Job, variant: Job) -> bool:
    """Return whether other late settings certainly leave a job's graph and data as they are."""
    from .jobs.optimizers import optimizer_object
    from .trainers.settings import TrainerData, is_library_trainer

    if isinstance(job.data, TrainerData):  # The user's own methods can read the learning rate.
        return is_library_trainer(job.data.trainer)
    # An optimizer object decides which weights are trained, and a new schedule drops a scheduler with its optimizer.
    return optimizer_object(job.recipe) is optimizer_object(variant.recipe)


def training_request(job: PreparedJob | CachedJob, terms: JobTerms, *, quiet: bool = False) -> JobRequest:
    """Build the request for a prepared job, and show its notes about the data unless `quiet` is set."""
    if (facts := job.facts) is None:
        from .jobs.order import facts_of

        facts = facts_of(job.order, job.blobs, terms)
    request = replace(checked_request(job.order, job.blobs, facts, terms), stops_on_dead_step=job.stops_on_dead_step)
    if not isinstance(job, CachedJob):
        request = request.with_terms(name=terms.name or type(job.model).__name__)
        request = replace(request, preprocessing=job.table_record)
    if not quiet:
        print_notes(map(plain, job.notes))
    return request
