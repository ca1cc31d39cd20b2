"""Lists the models that a key can chat with: its fine-tunes with their checkpoints and bases, and the served models."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from typing import Literal

import msgspec
import trio

from ....client.limits import JOBS_LISTED_MAX
from ....client.record.entries import RunLink
from ....client.record.run_view import run_name
from ....client.requester.adapter import AdapterPlan
from ....client.requester.offline import Offline
from ....client.requester.session import JobSession
from ....prepare.spec import FinetuneSpec
from ....scheduler.buyer.log.job_log import JobLog, read_job_log, read_submissions
from ...routing.market import Market
from ...runs.adapters import PREFIX, model_name
from ...runs.stored import KeyRuns, StoredRun

SURVEY_WAIT_S = 3.0  # Stored models must be listed even if no node answers.


class Choice(msgspec.Struct, frozen=True):
    """A model under the name that a request gives. `base` names the model to compare a fine-tune with."""

    name: str
    label: str
    kind: Literal["adapter", "checkpoint", "base", "served"]
    base: str | None = None


class ChoiceGroup(msgspec.Struct, frozen=True):
    """The models of one run, or the served ones."""

    label: str
    models: list[Choice]
    created_at_ms: int | None = None


async def choice_groups(runs: KeyRuns, session: JobSession, market: Market) -> list[ChoiceGroup]:
    """Return the key's fine-tunes, newest first, and then the served chat models."""
    stored_runs = await trio.to_thread.run_sync(runs.records.all)
    file_ids = {file.id for file in await trio.to_thread.run_sync(runs.files.records.all)}
    groups = [_of_run(run, file_ids) for run in stored_runs if run.kind == FinetuneSpec.kind]
    if runs.key.sees_all:
        for job_log in _other_trainings(session, stored_runs):
            await trio.lowlevel.checkpoint()
            groups += filter(None, [_of_job(job_log, session)])
    groups.sort(key=lambda group: -(group.created_at_ms or 0))
    own_names = {choice.name for group in groups for choice in group.models}
    served = [Choice(name, name, "served") for name in await _served_names(market) if name not in own_names]
    return [group for group in (*groups, ChoiceGroup("Served on the network", served)) if group.models]


async def _served_names(market: Market) -> list[str]:
    with trio.move_on_after(SURVEY_WAIT_S), suppress(Offline):
        return list(dict.fromkeys(model.name for model in await market.models() if not model.dimensions))
    return []


def _of_run(run: StoredRun, file_ids: set[str]) -> ChoiceGroup:
    name = model_name(run)
    label = run.name
    base = run.spec["model"]
    if run.starting_file is not None and base.startswith((PREFIX, "file-")):
        base = label
    checkpoint_ids = file_ids.difference(run.result_files)
    steps = [saved.step_number for saved in run.checkpoints if saved.result_file in checkpoint_ids]
    checkpoints = {step: model_name(run, step) for step in steps}
    choices = _choices(name, label, base, checkpoints, has_result=not file_ids.isdisjoint(run.result_files))
    return ChoiceGroup(label, choices, 1_000 * run.created_at)


def _other_trainings(session: JobSession, stored_runs: list[StoredRun]) -> Iterator[JobLog]:
    """Yield the latest job of each training that the command line or Python has ordered."""
    journal = session.service.party.journal
    seen_records = {run.record for run in stored_runs if run.record}
    trainings = (entry for entry in read_submissions(journal) if entry[1].adapter or entry[1].run)
    for number, submission in islice(trainings, JOBS_LISTED_MAX):
        record = RunLink.decode(submission.run).id if submission.run else str(number)
        if record not in seen_records and (job_log := read_job_log(journal, number)) is not None and job_log.job:
            seen_records.add(record)
            if not submission.is_deleted:
                yield job_log


def _of_job(job_log: JobLog, session: JobSession) -> ChoiceGroup | None:
    submission = job_log.placed
    assert submission is not None
    name = job_log.name
    label = run_name(job_log)
    base = label
    if submission.run and RunLink.decode(submission.run).round_index is not None:
        record = session.job_index.record(job_log)
        choices = _choices(name, label, base, {}, has_result=record is not None and "adapter" in record.files())
    elif submission.adapter:
        base = msgspec.json.decode(submission.adapter, type=AdapterPlan).config.get("base_model_name_or_path") or base
        checkpoints = {step: f"{name}:checkpoint-{step}" for step in session.checkpoints(name)}
        # A detached job may have finished unseen. The first prompt then downloads its adapter.
        is_detached = not job_log.ended and not session.job_index.running(job_log)
        has_result = is_detached or "weights" in session.job_index.results(job_log)
        choices = _choices(name, label, base, checkpoints, has_result=has_result)
    else:
        return None
    return ChoiceGroup(label, choices, job_log.placed_at_ms)


def _choices(name: str, label: str, base_label: str, checkpoints: dict[int, str], *, has_result: bool) -> list[Choice]:
    base = f"{name}:base"
    choices = [Choice(name, label, "adapter", base)] if has_result else []
    for step in sorted(checkpoints, reverse=True):
        choices.append(Choice(checkpoints[step], f"{label}, step {step:,}", "checkpoint", base))
    return [*choices, Choice(base, base_label, "base")] if choices else []
