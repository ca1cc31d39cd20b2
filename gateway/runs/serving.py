"""The endpoints under `/v1/runs`, which take a specification and show a run's settings, events and curves."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Any

import trio
from msgspec import Struct
from starlette.requests import Request

from ...client.record.entries import RunEvent
from ...client.record.repeating import Rerun
from ...client.record.store import RunRecord
from ...prepare.spec import FinetuneSpec, GraphSpec, JobSpec
from ...prepare.spec.schema import json_schema
from ...protocol.errors import LocalError
from ..files.pages import Page, PageQuery
from ..limits import PAGE_MAX
from ..refusals import Refused
from ..routes.body import read_object
from ..routes.declaration import BodySchema, route
from ..routes.query import WholeNumber
from ..routes.responses import DeletedObject, Listing
from .catalogue import Catalogue
from .objects import CurvePoints, Run, RunCheckpoint, run_status
from .runner import Runner
from .training import KeyRun

KINDS: dict[str, type[JobSpec]] = {FinetuneSpec.kind: FinetuneSpec, GraphSpec.kind: GraphSpec}


class NodeQuery(Struct, kw_only=True):
    node: WholeNumber = 0


class EventQuery(NodeQuery, kw_only=True):
    after: WholeNumber = 0


def spec_of_run(body: Mapping[str, Any]) -> JobSpec:
    """Parse the body of `POST /v1/runs`. Raises LocalError, and reads no file."""
    settings = dict(body)
    kind = settings.pop("kind", None)
    if kind is None:
        kind = GraphSpec.kind if "model_definition" in settings else FinetuneSpec.kind
    if not isinstance(kind, str) or kind not in KINDS:
        fix = "give finetune or graph; pack any other job, and send it to POST /v1/jobs"
        raise LocalError(f"{kind!r:.60} is not allowed", field="kind", fix=fix)
    return KINDS[kind].parse(settings)


def run_schemas() -> dict[str, dict[str, Any]]:
    """Return the JSON Schema of each kind of run."""
    schemas = {kind: json_schema(spec_type, remote=True) for kind, spec_type in KINDS.items()}
    for kind, schema in schemas.items():
        schema["properties"]["kind"] = {"enum": [kind]}
    return schemas


def any_settings(name: str, description: str) -> BodySchema:
    """Describe a body of settings that no single schema restricts."""
    return BodySchema(name, lambda: {"type": "object", "description": description, "properties": {}, "required": []})


RUN_BODIES = (
    BodySchema("FinetuneSpec", lambda: run_schemas()[FinetuneSpec.kind]),
    BodySchema("GraphSpec", lambda: run_schemas()[GraphSpec.kind]),
)
_CHANGES = any_settings("RunChanges", "The settings to change, from the schema of the run's kind.")


@route("GET", "/v1/run_schemas")
async def show_schemas() -> dict[str, dict[str, Any]]:
    """Get the JSON Schema of each kind of run, with the type, range, default and help text of every setting."""
    return run_schemas()


@route("POST", "/v1/runs", *RUN_BODIES, status=202, works_offline=False)
async def create_run(runner: Runner, request: Request) -> Run:
    """Start a fine-tuning, or the training of a model graph, from its settings.

    The response comes before the model and the data are read. A problem with them, or with the key's budget, makes the
    run fail before anything is paid.

    A run continues after a restart of the gateway, unless it has `nodes`. Such a run keeps its model in the gateway's
    memory, so a restart cancels its jobs.
    """
    spec = spec_of_run(await read_object(request))
    return _run_object(runner.create(request.scope["key"], spec).current)


@route("POST", "/v1/runs/{name}/rerun", _CHANGES, status=202, works_offline=False)
async def rerun(runner: Runner, request: Request, run: KeyRun) -> Run:
    """Repeat a run with the changes in the body. A setting that is null is removed."""
    repetition = Rerun.of(run.settings, await read_object(request))
    active_run = runner.create(
        request.scope["key"],
        repetition.spec,
        rerun_of=run.entry.id,
        given=list(repetition.given.given()),
        expected_hashes={name: digest for name, digest in run.data_hashes.items() if name not in repetition.changed},
    )
    return _run_object(active_run.current)


@route("GET", "/v1/runs")
async def list_runs(catalogue: Catalogue, query: PageQuery) -> Page[Run]:
    """List runs, newest first."""
    return catalogue.page(catalogue.ordered(), query, _run_object, {})


@route("GET", "/v1/runs/{name}")
async def show_run(run: KeyRun) -> Run:
    """Get a run's status, resolved settings, data hashes, warnings and result.

    `given` is what you chose. `settings` is null until the job is prepared, and is then itself a valid body.
    Unless you gave it, its `stop_on_dead_gradient` can still change when the job is priced.
    `result_files` and `checkpoints` name zipped PEFT adapters with tokenizer and `run.toml`, or a graph's weights.
    `jobs` has the ids for `/v1/jobs`, which has costs and receipts.
    """
    record = run.record
    events = [] if record is None else await trio.to_thread.run_sync(partial(record.events, metrics=False))
    response = _run_object(run)
    response.notes = [event.detail for event in events if event.level == "warn"]
    return response


@route("POST", "/v1/runs/{name}/cancel", works_offline=False)
async def cancel_run(runner: Runner, catalogue: Catalogue, run: KeyRun) -> Run:
    """Cancel a run. Completed work is paid."""
    await runner.cancel(run)
    return _run_object(catalogue.run(run.id))


@route("DELETE", "/v1/runs/{name}")
async def remove_run(runner: Runner, catalogue: Catalogue, request: Request) -> DeletedObject:
    """Remove a finished run from the list. Its files and jobs stay."""
    run_id = request.path_params["name"]
    if runner.remove_if_damaged(catalogue, run_id):
        return DeletedObject(id=run_id, object="run")
    run = catalogue.run(run_id)
    if run.is_active:
        raise Refused(409, "has not ended", field="run_id", fix="cancel it, and wait for its jobs to end")
    runner.remove(run)
    return DeletedObject(id=run.id, object="run")


@route("GET", "/v1/runs/{name}/events")
async def list_run_events(query: EventQuery, run: KeyRun) -> Listing[RunEvent]:
    """List a run's stages, notes and metrics, oldest first. `after` is the number of the last event already seen."""
    record = run.record
    events = (
        [] if record is None else await trio.to_thread.run_sync(partial(record.events, query.after, node=query.node))
    )
    return Listing(data=events[:PAGE_MAX], has_more=len(events) > PAGE_MAX)


@route("GET", "/v1/runs/{name}/curves")
async def show_run_curves(query: NodeQuery, run: KeyRun) -> dict[str, CurvePoints]:
    """Get the whole curve of each metric of a run."""
    return await read_curves(run.record, query)


async def read_curves(record: RunRecord | None, query: NodeQuery) -> dict[str, CurvePoints]:
    """Return the steps and values of each metric, for the node that the query names."""
    curves = {} if record is None else await trio.to_thread.run_sync(partial(record.curves, node=query.node))
    return {name: CurvePoints(steps=curve.steps, values=curve.values) for name, curve in curves.items()}


def _run_object(run: KeyRun) -> Run:
    summary = run.summary
    facts = run.facts
    assert run.settings is not None
    return Run(
        id=run.id,
        kind=run.kind,
        name=run.name,
        job_state=summary.job_state,
        outcome=summary.outcome,
        reason="" if run.is_active else summary.reason,
        status=run_status(summary.job_state, summary.outcome),
        created_at=run.stored.created_at,
        finished_at=run.finished_at,
        fix="" if run.is_active else summary.fix,
        error=run.error_object,
        settings=run.applied_settings,
        data_hashes=run.data_hashes,
        rerun_of=_run_id(run, run.entry.rerun_of),
        parent=_run_id(run, run.entry.parent),
        steps=run.steps,
        jobs=facts.jobs,
        result_files=run.stored.result_files,
        best_step=facts.best_step,
        start_comparison=facts.start_comparison,
        verification=facts.verification,
        waiting=summary.waiting,
        worse_than_start=facts.worse_than_start,
        activity=summary.activity if run.is_active and facts.jobs else None,
        given=run.settings.given,
        checkpoints=[
            RunCheckpoint(step=saved.step_number, result_file=saved.result_file) for saved in run.stored.checkpoints
        ],
    )


def _run_id(run: KeyRun, record_id: str) -> str | None:
    """Return the id of a related run. One that this API does not list has only that of its record."""
    entry = run.session.job_index.records.get(record_id) if record_id else None
    if entry is None or not Catalogue(run.session, run.runs).may_see(entry):
        return None
    return entry.alias or entry.id
