"""Presents a run as OpenAI's fine-tuning job, events and checkpoints."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from ...client.network.display import MARKET
from ...client.record.entries import VALIDATION_PREFIX
from ...client.record.store import RunRecord
from ...client.requester.progress import stage_text
from ...protocol.loss_curve import metric_text
from ...scheduler.buyer.terms import TERMS
from ..limits import EVENTS_MAX
from ..runs.adapters import model_name
from ..runs.objects import run_status
from ..runs.stored import StoredRun
from ..runs.training import KeyRun
from .objects import Dpo, DpoHyperparameters, Event, Hyperparameters, Method, Supervised, Tuning, TuningCheckpoint
from .translation import FILE_FIELDS, MULTIPLIER, rate_of

_NOT_BATCH_METRICS = ("step", "epoch", "learning_rate", "batch_", "total_")


def tuning_of(training: KeyRun) -> Tuning:
    """Return a run's job object. A hyperparameter is "auto" until the capture has decided it."""
    run = training.stored
    summary = training.summary
    facts = training.facts
    status = run_status(summary.job_state, summary.outcome)
    error = training.error_object
    applied_settings = training.applied_settings
    settings = applied_settings or run.spec
    common: dict[str, Any] = {
        "n_epochs": settings.get("epochs", "auto"),
        "batch_size": settings.get("batch_size", "auto"),
    }
    if "learning_rate" in settings:
        common[MULTIPLIER] = float(f"{settings['learning_rate'] / rate_of(1, settings.get('objective')):.12g}")
    if settings.get("objective") == "dpo":
        method = Method("dpo", dpo=Dpo(DpoHyperparameters(**common, beta=settings.get("beta", "auto"))))
    else:
        method = Method("supervised", supervised=Supervised(Hyperparameters(**common)))
    validation = run.spec.get("validation")
    return Tuning(
        id=run.id,
        model=run.spec["model"],
        training_file=run.spec["data"],
        validation_file=validation if isinstance(validation, str) else None,
        created_at=run.created_at,
        hyperparameters=Hyperparameters(**common),
        seed=settings.get("seed", 0),
        method=method,
        budget=str(settings.get("budget", 0)),
        max_cost=str(settings["max_cost"]) if "max_cost" in settings else None,
        terms={name: value for name, value in run.spec.items() if name in TERMS} | run.written_terms,
        eval_steps=settings.get("eval_steps"),
        save_steps=settings.get("save_steps"),
        best=settings.get("best", False),
        best_step=facts.best_step,
        starting_file=run.starting_file,
        status="validating_files" if status == "preparing" else status,
        job_state=summary.job_state,
        outcome=summary.outcome,
        contract=facts.jobs[-1] if facts.jobs else None,
        result_files=run.result_files,
        fine_tuned_model=run.served_model or (model_name(run) if status == "succeeded" else None),
        finished_at=training.finished_at,
        error=error and error | {"param": FILE_FIELDS.get(error["param"], error["param"])},
        metadata=run.metadata,
        suffix=run.suffix,
        precision=settings.get("precision"),
        settings=applied_settings,
        data_hashes=training.data_hashes,
        worse_than_start=facts.worse_than_start,
        verification=facts.verification,
        waiting=summary.waiting,
    )


def events_of(run_id: str, steps: int, record: RunRecord) -> Iterator[Event]:
    """Yield a run's events, oldest first, with all evaluations and about EVENTS_MAX of the other steps."""
    next_step = 0.0
    for event in record.events():
        common: dict[str, Any] = {
            "id": f"ftevent-{run_id[-12:]}{event.number:012x}",
            "created_at": event.at_ms // 1_000,
        }
        if event.kind == "note":
            yield Event(message=event.detail, level=event.level, **common)
        elif event.step is None:
            label, detail = stage_text(event, MARKET, "steps")
            yield Event(message=f"{label}: {detail}" if detail else label, **common)
        elif event.step >= next_step or f"{VALIDATION_PREFIX}loss" in event.metrics:
            next_step = event.step + steps / EVENTS_MAX
            metrics = _openai_metrics(event.metrics)
            message = f"step {event.step}: " + ", ".join(
                f"{name} {metric_text(value)}" for name, value in metrics.items()
            )
            if "train_loss" in metrics:  # Programs expect it in every metrics event, and step 0 has none.
                common |= {"type": "metrics", "data": {"step": event.step, **metrics}}
            yield Event(message=message, **common)


def checkpoints_of(run: StoredRun, record: RunRecord | None) -> Iterator[TuningCheckpoint]:
    """Yield a run's checkpoints with their metrics, last step first."""
    rows = {} if record is None else {row["step"]: row for row in record.rows()}
    for checkpoint in sorted(run.checkpoints, key=lambda checkpoint: -checkpoint.step_number):
        step = checkpoint.step_number
        metrics = {"step": step, **checkpoint.metrics, **_openai_metrics(rows.get(step, {}))}
        if "valid_loss" in metrics:
            metrics["full_valid_loss"] = metrics["valid_loss"]
        yield TuningCheckpoint(
            id=checkpoint.id,
            created_at=checkpoint.created_at,
            fine_tuned_model_checkpoint=model_name(run, step),
            fine_tuning_job_id=run.id,
            step_number=step,
            metrics=metrics,
            result_file=checkpoint.result_file,
        )


def _openai_metrics(row: Mapping[str, float]) -> dict[str, float]:
    metrics = {}
    for name, value in row.items():
        if name.startswith(VALIDATION_PREFIX):
            metrics[f"valid_{name.removeprefix(VALIDATION_PREFIX)}"] = value
        elif not name.startswith(_NOT_BATCH_METRICS):
            metrics[f"train_{name}"] = value
    return metrics
