"""Reads the fine-tuning jobs of releases that stored OpenAI's objects. Their files are left as they are."""

from __future__ import annotations

from typing import Any

import msgspec
import structlog

from ...prepare.spec import FinetuneSpec
from ..files.record_store import RecordStore
from ..runs.stored import Checkpoint, KeyRuns
from .objects import Event, Tuning
from .translation import OBJECTIVES, rate_of

log = structlog.get_logger()


def older_runs(runs: KeyRuns) -> list[dict[str, Any]]:
    """Return the fields of an `OlderRun` for each older job that has no run yet."""
    jobs = RecordStore(runs.folder / "tunings", Tuning, "fine_tuning_job_id").all()
    return [_run_of(job, _checkpoints(runs, job.id)) for job in jobs if not runs.records.has(job.id)]


def older_events(runs: KeyRuns, run_id: str) -> list[Event]:
    """Return the events that an earlier release wrote for a run, oldest first."""
    try:
        lines = runs.older_file(run_id, "events").read_bytes().splitlines()
    except FileNotFoundError:
        return []
    return [msgspec.json.decode(line, type=Event) for line in lines]


def _checkpoints(runs: KeyRuns, run_id: str) -> list[Checkpoint]:
    try:
        return msgspec.json.decode(runs.older_file(run_id, "checkpoints").read_bytes(), type=list[Checkpoint])[::-1]
    except FileNotFoundError:
        return []
    except (OSError, msgspec.MsgspecError) as error:  # One damaged list must not keep the gateway from starting.
        log.warning("a job's list of checkpoints cannot be read", job=run_id, cause=str(error))
        return []


def _run_of(job: Tuning, checkpoints: list[Checkpoint]) -> dict[str, Any]:
    objective = OBJECTIVES[job.method.type]
    multiplier = job.hyperparameters.learning_rate_multiplier
    values: dict[str, Any] = {
        "validation": job.validation_file,
        "objective": objective,
        "epochs": job.hyperparameters.n_epochs,
        "batch_size": job.hyperparameters.batch_size,
        "learning_rate": None if multiplier == "auto" else rate_of(multiplier, objective),
        "beta": job.method.dpo and job.method.dpo.hyperparameters.beta,
        "seed": job.seed,
        "precision": job.precision,
        "eval_steps": job.eval_steps,
        "save_steps": job.save_steps,
        "best": job.best or None,
        "budget": None if job.budget == "0" else job.budget,
        "max_cost": job.max_cost,
    }
    spec = {name: value for name, value in values.items() if value not in (None, "auto")}
    spec |= {"model": job.model, "data": job.training_file, **job.terms}
    return {
        "id": job.id,
        "created_at": job.created_at,
        "kind": FinetuneSpec.kind,
        "spec": spec,
        "given": list(spec),
        "route": "fine_tuning",
        "metadata": job.metadata,
        "suffix": job.suffix,
        "starting_file": job.starting_file,
        "status": "preparing" if job.status == "validating_files" else job.status,
        "is_active": job.status not in ("succeeded", "failed", "cancelled"),
        "jobs": [] if job.contract is None else [job.contract],
        "result_files": job.result_files,
        "checkpoints": msgspec.to_builtins(checkpoints),
        "best_step": job.best_step,
        "served_model": job.fine_tuned_model,
        "error": job.error,
        "finished_at": job.finished_at,
    }
