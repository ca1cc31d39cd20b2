"""Presents a training as a row of the list, and in detail with the actions that its state allows."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import PurePath
from typing import Any

from msgspec import UNSET
from msgspec.structs import asdict, replace

from ....client.network.display import Display
from ....client.record.entries import RunEvent
from ....client.requester.progress import MONEY_STAGES, stage_text
from ....client.requester.summary import JobSummary
from ....extensions.serving.models.home_registry import name_of
from ....node.status.bought import bought_row, with_history
from ....prepare.readers.data_file import split_options
from ....prepare.spec import FinetuneSpec
from ....protocol.errors import LocalError
from ....protocol.limits.shared import MICRO
from ....scheduler.buyer.log.blocker import BlockerCause
from ....scheduler.buyer.log.phases import Outcome
from ...refusals import Refused
from ...runs.catalogue import Catalogue
from ...runs.serving import KINDS
from ...runs.stored import public_settings
from ...runs.training import Training, link_of
from ..wording import without_flags
from .claims import NodeNames, claim_rows, claim_warnings
from .objects import (
    Decision,
    DecisionChoice,
    ParentRun,
    RunAction,
    RunDetail,
    RunJob,
    RunOutput,
    RunRow,
)
from .outputs import Output, outputs_of
from .quality import quality_of

EVENTS_SHOWN_MAX = 200
_DECISIONS: dict[BlockerCause, list[DecisionChoice]] = {
    BlockerCause.NO_JURORS: ["accept"],
    BlockerCause.REFUSED: ["accept", "retry"],
    BlockerCause.STOPPED: ["retry"],
    BlockerCause.AWAITING_JURY: [],
}


def run_row(training: Training, names: NodeNames) -> RunRow:
    """Return what the list shows of a training."""
    settings = {} if training.settings is None else training.settings.spec
    summary = training.summary
    has_jobs = bool(training.facts.jobs)
    return RunRow(
        id=training.id,
        job_id=training.job_id or None,
        name=training.name,
        sweep=summary.sweep,
        kind=training.kind,
        what=summary.what if training.job_logs else "",
        model=_source_name(training, settings.get("model") or settings.get("job")),
        data=_source_name(training, settings.get("data") or settings.get("dataset_uri")),
        job_state=summary.job_state,
        outcome=summary.outcome,
        is_active=training.is_active,
        activity=summary.activity if any(not job_log.ended for job_log in training.job_logs) else None,
        created_at_ms=training.entry.created_at_ms,
        ended_at_ms=None if training.is_active else summary.completed_at_ms,
        cost_micro_cyx=None if training.stored and training.stored.forgotten else summary.cost_micro_cyx,
        locked_micro_cyx=summary.locked_micro_cyx,
        verification=training.facts.verification if has_jobs else None,
        workers=names.of(job_log.bound.worker for job_log in training.job_logs if job_log.bound is not None),
        validation_loss=summary.validation_loss,
        trend=_trend(training),
        quality=quality_of(training),
        chat_model=_result_model(training),
    )


def run_detail(training: Training, events: list[RunEvent]) -> RunDetail:
    """Return all that a training's page shows, except for its curves and exports."""
    settings = training.settings
    names = NodeNames(training.session)
    outputs = outputs_of(training)
    display = Display.of_home(training.session.folder.parent)
    events = [event for event in events if display.shows_prices or event.name not in MONEY_STAGES]
    warnings = _warnings(training)
    errors = {training.error: training.summary.fix} if training.error else {}
    notes = dict.fromkeys(_event_text(training, event, display) for event in events if event.level == "warn")
    return RunDetail(
        **asdict(run_row(training, names)),
        settings=None if settings is None else _shown_settings(training, settings.spec | settings.objects),
        given=[] if settings is None else list(settings.given),
        data_hashes=training.data_hashes,
        parent=_parent(training),
        steps=training.steps,
        best_step=training.facts.best_step,
        nodes=1 + max((link_of(job_log).node for job_log in training.job_logs), default=0),
        error=training.error,
        warnings=list(warnings),
        fixes={text: fix for text, fix in (errors | warnings).items() if fix} or UNSET,
        notes=[without_flags(note) for note in notes if note not in warnings],
        actions=list(_actions(training, outputs)),
        decisions=list(_decisions(training.job_summaries)),
        result=_run_output(training, None, outputs[None]) if None in outputs else None,
        checkpoints=[_run_output(training, step, outputs[step]) for step in sorted(filter(None, outputs))],
        claims=[row for job_log in training.job_logs for row in claim_rows(job_log, names)],
        approvers=names.of(juror for job_log in training.job_logs for juror in job_log.opinions),
        jobs=[_run_job(training, summary) for summary in training.job_summaries],
        events=[(event.at_ms, _event_text(training, event, display)) for event in events[-EVENTS_SHOWN_MAX:]],
    )


def file_stem(training: Training, step: int | None = None) -> str:
    """Return a name for a training's files that is safe in paths, headers and commands."""
    stem = re.sub(r"[^\w.]+", "-", training.name.lower()).strip("-.")[:60] or training.id[:14]
    return stem if step is None else f"{stem}-step-{step}"


def export_name(training: Training, step: int | None) -> str:
    """Return a model's name for Ollama, which allows only ASCII."""
    stem = file_stem(training, step)
    return name_of(stem if stem.isascii() else training.id[:14] + ("" if step is None else f"-step-{step}"))


def _parent(training: Training) -> ParentRun | None:
    if not training.entry.parent:
        return None
    with suppress(Refused):
        parent = Catalogue(training.session, training.runs).find(training.entry.parent)
        return ParentRun(id=parent.id, name=parent.name)
    return ParentRun(id=None, name="a deleted run")


def _trend(training: Training) -> list[tuple[int, float]]:
    """Return a few points of the loss. The validation loss is preferred if it has enough, since batches are noisy."""
    if not training.job_logs or training.has_rounds or (progress := training.job_logs[-1].worked) is None:
        return []
    metrics = progress[1].metrics
    evaluations = [(0, metrics.initial_validation_micro), *((step, loss) for step, _, loss in metrics.curve)]
    validation = [(step, loss / MICRO) for step, loss in evaluations if loss is not None]
    return validation if len(validation) > 2 else [(step, loss / MICRO) for step, loss, _ in metrics.curve]


def _result_model(training: Training) -> str | None:
    """Return a name under which the result is served, without looking for its file."""
    if (run := training.stored) is not None:
        return run.id if run.kind == FinetuneSpec.kind and run.result_files else None
    with suppress(LocalError):  # The training's own page shows why its record is unreadable.
        if (result := outputs_of(training).get(None)) is not None:
            return result.chat_model
    return None


def _source_name(training: Training, source: object) -> str:
    """Return a short name for a model or a dataset: that of its upload, file or repository."""
    if not isinstance(source, str):
        return ""
    upload_id, query = split_options(source)
    with suppress(Refused):
        return training.runs.files.records.get(upload_id).filename + query
    return PurePath(source).name if PurePath(source).is_absolute() else source


def _with_file_names(training: Training, text: str) -> str:
    """Replace the path or id of each upload in `text` with the name under which it was uploaded."""
    text = training.runs.without_paths(text)
    return re.sub(r"\bfile-[0-9a-f]+\b", lambda match: _source_name(training, match[0]), text)


def _shown_settings(training: Training, settings: dict[str, Any]) -> dict[str, Any]:
    if "run_name" in settings:  # It may have been renamed.
        settings = settings | {"run_name": training.name}
    return {
        name: _source_name(training, value) if isinstance(value, str) and value.startswith("file-") else value
        for name, value in public_settings(settings).items()
    }


def _warnings(training: Training) -> dict[str, str]:
    """Return why a training is held up or has ended early, and whether it has done harm, each with its fix."""
    summary = training.summary
    fixes = {}
    if (comparison := training.facts.start_comparison) is not None:
        fixes[comparison.warning] = comparison.fix
    is_shown_elsewhere = summary.detached or summary.waiting or training.error
    is_as_requested = summary.outcome is Outcome.CANCELLED and not summary.locked_micro_cyx
    if summary.reason and not (is_shown_elsewhere or is_as_requested):
        fixes[f"the run ended early: {summary.reason}" if summary.completed_at_ms else summary.reason] = summary.fix
    fixes |= dict.fromkeys(summary.notes, "")
    fixes |= {warning: "" for job_log in training.job_logs for warning in claim_warnings(job_log)}
    return {_with_file_names(training, text): _with_file_names(training, fix) for text, fix in fixes.items() if text}


def _actions(training: Training, outputs: dict[int | None, Output]) -> Iterator[RunAction]:
    run = training.stored
    if run is not None:
        if training.is_active and not training.entry.is_cancelled:
            yield "cancel"
        if not training.is_active and not training.facts.jobs:
            yield "remove"
    elif training.job_logs and training.job_logs[-1].job is not None and not training.has_rounds:
        if training.is_active:
            yield "cancel"
        if training.summary.detached or (training.summary.result and None not in outputs):
            yield "follow"
    if not training.is_active:
        yield "delete"
    has_adapter = any(output.chat_model for output in outputs.values())
    if training.kind in KINDS and (run is not None or training.for_owner):
        yield "duplicate"
        if has_adapter:
            yield "continue"
    if has_adapter and training.for_owner:
        yield "export"


def _decisions(summaries: list[JobSummary]) -> Iterator[Decision]:
    """Yield each job that waits for its buyer. The terms of a retry can change only while no process follows it."""
    for summary in summaries:
        if (blocker := summary.activity.blocker) is not None and blocker.cause in _DECISIONS:
            can_retry = blocker.cause is BlockerCause.AWAITING_JURY and summary.detached
            choices = _DECISIONS[BlockerCause.STOPPED if can_retry else blocker.cause]
            yield Decision(
                job_id=summary.job_id, cause=str(blocker), choices=choices, can_change_terms=summary.detached
            )


def _run_output(training: Training, step: int | None, output: Output) -> RunOutput:
    filename = file_stem(training, step) + (".zip" if output.chat_model else ".safetensors")
    return RunOutput(step=step, chat_model=output.chat_model, filename=filename)


def _run_job(training: Training, summary: JobSummary) -> RunJob:
    job_log = next(job_log for job_log in training.job_logs if job_log.number == summary.number)
    row = with_history(bought_row(summary, training.session.folder.name), job_log, running=not summary.detached)
    has_receipt = "receipt" in training.session.job_index.results(job_log)
    return RunJob(**asdict(replace(row, curve=(), charts={})), money=summary.money, has_receipt=has_receipt)


def _event_text(training: Training, event: RunEvent, display: Display) -> str:
    line = stage_text(event, display) if event.kind == "stage" else ("", event.detail)
    return _with_file_names(training, ": ".join(filter(None, line)))
