"""The endpoints under `/v1/runs`, which take a specification and show a run's settings, events and curves."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Any

import trio
from msgspec import Struct
from starlette.requests import Request

from ...client.record.entries import RunEvent, RunSettings
from ...client.record.repeating import Rerun
from ...client.record.store import RunRecord
from ...prepare.spec import FinetuneSpec, GraphSpec, JobSpec
from ...prepare.spec.schema import json_schema
from ...protocol.errors import LocalError
from ..auth.keys import Key
from ..files.pages import Page, PageQuery, paginate
from ..limits import PAGE_MAX
from ..refusals import Refused
from ..routes.body import read_object
from ..routes.declaration import BodySchema, route
from ..routes.query import WholeNumber
from ..routes.responses import DeletedObject, Listing
from .objects import CurvePoints, Run, RunCheckpoint
from .runner import Runner
from .stored import KeyRuns, StoredRun
from .verdicts import view_of, with_applied_settings, with_verdict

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
    return _run_object(runner, runner.create(request.scope["key"], spec).run)


@route("POST", "/v1/runs/{name}/rerun", _CHANGES, status=202, works_offline=False)
async def rerun(runner: Runner, request: Request, run: StoredRun) -> Run:
    """Repeat a run with the changes in the body. A setting that is null is removed."""
    earlier = RunSettings(kind=run.kind, spec=run.settings or run.spec, given=run.given_settings)
    repetition = Rerun.of(earlier, await read_object(request))
    active_run = runner.create(
        request.scope["key"],
        repetition.spec,
        rerun_of=run.id,
        given=list(repetition.given.given()),
        data_hashes={name: digest for name, digest in run.data_hashes.items() if name not in repetition.changed},
    )
    return _run_object(runner, active_run.run)


@route("GET", "/v1/runs")
async def list_runs(runner: Runner, runs: KeyRuns, query: PageQuery) -> Page[Run]:
    """List runs, newest first."""
    return paginate(runs.records.all(), query).map(partial(_run_object, runner))


@route("GET", "/v1/runs/{name}")
async def show_run(runner: Runner, run: StoredRun) -> Run:
    """Get a run's status, resolved settings, data hashes, warnings and result.

    `given` is what you chose. `settings` is null until the job is prepared, and is then itself a valid body.
    Unless you gave it, its `stop_on_dead_gradient` can still change when the job is priced.
    `result_files` and `checkpoints` name zipped PEFT adapters with tokenizer and `run.toml`, or a graph's weights.
    `jobs` has the ids for `/v1/jobs`, which has costs and receipts.
    """
    record = runner.record_of(run)
    events = [] if record is None else await trio.to_thread.run_sync(partial(record.events, metrics=False))
    response = _run_object(runner, run)
    response.notes = [event.detail for event in events if event.level == "warn"]
    return response


@route("POST", "/v1/runs/{name}/cancel", works_offline=False)
async def cancel_run(runner: Runner, run: StoredRun) -> Run:
    """Cancel a run. Completed work is paid."""
    return _run_object(runner, await runner.cancel(run))


@route("DELETE", "/v1/runs/{name}")
async def remove_run(runner: Runner, key: Key, request: Request) -> DeletedObject:
    """Remove a finished run from the list. Its files and jobs stay."""
    run_id = request.path_params["name"]
    if runner.remove_if_damaged(key, run_id):
        return DeletedObject(id=run_id, object="run")
    run = runner.runs_of(key).records.get(run_id)
    if run.is_active:
        raise Refused(409, "has not ended", field="run_id", fix="cancel it, and wait for its jobs to end")
    runner.remove(key, run)
    return DeletedObject(id=run.id, object="run")


@route("GET", "/v1/runs/{name}/events")
async def list_run_events(runner: Runner, query: EventQuery, run: StoredRun) -> Listing[RunEvent]:
    """List a run's stages, notes and metrics, oldest first. `after` is the number of the last event already seen."""
    record = runner.record_of(run)
    events = (
        [] if record is None else await trio.to_thread.run_sync(partial(record.events, query.after, node=query.node))
    )
    return Listing(data=events[:PAGE_MAX], has_more=len(events) > PAGE_MAX)


@route("GET", "/v1/runs/{name}/curves")
async def show_run_curves(runner: Runner, query: NodeQuery, run: StoredRun) -> dict[str, CurvePoints]:
    """Get the whole curve of each metric of a run."""
    return await read_curves(runner.record_of(run), query)


async def read_curves(record: RunRecord | None, query: NodeQuery) -> dict[str, CurvePoints]:
    """Return the steps and values of each metric, for the node that the query names."""
    curves = {} if record is None else await trio.to_thread.run_sync(partial(record.curves, node=query.node))
    return {name: CurvePoints(steps=curve.steps, values=curve.values) for name, curve in curves.items()}


def _run_object(runner: Runner, run: StoredRun) -> Run:
    run = with_applied_settings(with_verdict(run, runner.orders.session.job_index), runner.record_of(run))
    view = view_of(run, runner.orders.session)
    return Run(
        id=run.id,
        kind=run.kind,
        name=run.name,
        job_state=view.state,
        outcome=view.outcome,
        reason=run.reason or (run.error["message"] if run.error else ""),
        status=run.status,
        created_at=run.created_at,
        finished_at=run.finished_at,
        fix=run.fix,
        error=run.error,
        settings=run.settings,
        data_hashes=run.data_hashes,
        rerun_of=run.rerun_of,
        steps=run.steps,
        jobs=run.jobs,
        result_files=run.result_files,
        best_step=run.best_step,
        start_comparison=run.start_comparison,
        verification=run.verification,
        waiting=run.waiting,
        worse_than_start=run.worse_than_start,
        activity=view.activity if run.is_active and run.jobs else None,
        given=run.given_settings,
        checkpoints=[RunCheckpoint(step=saved.step_number, result_file=saved.result_file) for saved in run.checkpoints],
    )
