"""Finds the runs of an evaluation, has them and their baselines answer the same prompts, and stores their scores."""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any

import trio

from .....client.record.lineage import start_of
from .....client.record.scores import add_score
from .....client.record.store import RunRecord
from .....client.requester.job_index import JobIndex
from .....client.requester.session import JobSession
from .....common.screen import print_notes
from .....prepare.datasets.eval_cases import TrainedPrompts
from .....prepare.finetuning.eval_data import read_cases
from .....prepare.readers.sources import source_label
from .....protocol.errors import LocalError
from .....protocol.inference import InferTask
from .....scheduler.buyer.auction.sellers import Sellers
from .....scheduler.buyer.terms import JobTerms
from ...router.providers import HostedModel
from ..chat.adapter_folder import read_adapter
from ..chat.job_adapter import AdapterName
from ..chat.naming import is_path, read_folder, resolve_model
from .buying import buy_responses
from .display import showing_evaluation
from .evaluator import EvalSettings, Evaluator, Subject
from .results import Evaluation
from .trained import find_run, step_of, trained_prompts

RUNS_MAX = 64
Request = tuple[HostedModel, list[InferTask]]
_ADAPTER_FIX = "give an adapter's folder, a fine-tuning's id or run name, or a sweep's name"


@dataclass(frozen=True, slots=True)
class _Run:
    subject: Subject
    source: str | HostedModel
    record: RunRecord | None
    trained: TrainedPrompts
    is_optional: bool  # A failed run of a sweep stops no other.


@dataclass(frozen=True, slots=True)
class EvalPlan:
    """The runs of an evaluation and their prompts. `is_one_run` is False for a sweep, even if one run is left of it."""

    runs: list[_Run]
    evaluator: Evaluator
    is_one_run: bool


def plan_evaluation(job_index: JobIndex, names: Sequence[str], data: Any, settings: EvalSettings) -> EvalPlan:
    """Find the runs and read the data, for which no network is needed. Raises LocalError."""
    spec = settings.data_spec()
    runs = {run.subject.name: run for name in names for run in _runs_named(job_index, name)}
    if not 0 < len(runs) <= RUNS_MAX:
        raise LocalError(f"names {len(runs)} runs", field="adapter", fix=f"give 1 to {RUNS_MAX}")
    draw = read_cases(data, spec, settings.limit, *(run.trained for run in runs.values()))
    evaluator = Evaluator(draw, settings, os.path.basename(source_label(data).rstrip("/")))
    return EvalPlan(list(runs.values()), evaluator, is_one_run=len(names) == 1 and names[0] in runs)


async def run_evaluation(session: JobSession, plan: EvalPlan, terms: JobTerms) -> list[Evaluation]:
    """Ask each adapter and what it started from, and add the scores to the runs' records.

    Raises LocalError, or TransientError if no node is online or all of them fail.
    """
    evaluator = plan.evaluator
    if evaluator.draw.is_trained_on:
        print_notes(["all of these prompts were trained on, so there will be no verdict; give data that is new"])
    sellers = await session.service.resolve(terms.sellers)
    asked_runs = list[tuple[_Run, int, int]]()
    requests = list[Request]()
    failures = list[LocalError]()
    notes = []
    for run in plan.runs:
        try:
            adapter, baseline = await _models_of(session, run, sellers)
        except LocalError as error:
            if not run.is_optional:
                raise
            failures.append(error)
            notes.append(f"{run.subject.name} is left out: {error.message}")
            continue
        tuned_tasks, base_tasks = evaluator.tasks(run.subject)
        asked_runs.append((run, _add(requests, adapter, tuned_tasks), _add(requests, baseline, base_tasks)))
    if not asked_runs:
        raise failures[0]
    what = (
        f"{asked_runs[0][0].subject.name if len(asked_runs) == 1 else f'{len(asked_runs)} runs'} on {evaluator.source}"
    )
    with showing_evaluation() as observer:
        bought = await buy_responses(session, requests, terms, what=what, observer=observer)
    results = []
    for run, tuned, base in asked_runs:
        responses = bought.responses[tuned], bought.responses[base]
        result = evaluator.result(run.subject, *responses, bought.cost_micro_cyx, [*notes, *bought.notes])
        if run.record is not None and not evaluator.draw.is_trained_on:
            try:
                add_score(run.record, evaluator.score(run.subject, result))
            except LocalError as error:  # The responses are paid, so they are still shown.
                print_notes([f"the score of {run.subject.name} is not stored: {error}"])
        results.append(result)
    return results


def _runs_named(job_index: JobIndex, name: str) -> list[_Run]:
    """Return the run of a folder, an id or a run name, or the runs of a sweep. Raises LocalError."""
    if is_path(name) or not (members := job_index.sweep(name)):
        return [_find(job_index, name, is_optional=False)]
    if unsubmitted := [member.name for member in members if not member.numbers]:
        print_notes([f"runs that were never submitted are left out: {', '.join(unsubmitted)}"])
    return [_find(job_index, member.name, is_optional=True) for member in members if member.numbers]


def _find(job_index: JobIndex, name: str, *, is_optional: bool) -> _Run:
    if AdapterName.parse(name).is_base:
        raise LocalError("is a model without an adapter", field="adapter", fix=_ADAPTER_FIX)
    source = read_folder(name) if is_path(name) else name
    record, folder = find_run(job_index, name)
    trained = trained_prompts(record, folder)
    subject = Subject(name, trained.system, "starting adapter" if start_of(record) else "base model", step_of(name))
    return _Run(subject, source, record, trained, is_optional)


async def _models_of(session: JobSession, run: _Run, sellers: Sellers) -> tuple[HostedModel, HostedModel]:
    """Return a run's adapter and its baseline, after waiting for a run that is still training. Raises LocalError."""
    adapter = await resolve_model(session, run.source, sellers)
    if not isinstance(adapter, HostedModel) or adapter.source.adapter is None:
        raise LocalError("is a model without an adapter", field="adapter", fix=_ADAPTER_FIX)
    if (start := start_of(run.record)) is None:
        return adapter, AdapterName.parse(f"{adapter.name}:base").select(adapter)
    baseline = await trio.to_thread.run_sync(read_adapter, start, f"{adapter.name}:start")
    return adapter, replace(baseline, trainer=adapter.trainer, only=adapter.only)


def _add(requests: list[Request], model: HostedModel, tasks: list[InferTask]) -> int:
    """Return the index of a request, which is added unless the same weights already get the same tasks."""
    tasks = list(map(model.as_trained, tasks))
    for index, (other, other_tasks) in enumerate(requests):
        if (other.source, other_tasks) == (model.source, tasks):
            return index
    requests.append((model, tasks))
    return len(requests) - 1
