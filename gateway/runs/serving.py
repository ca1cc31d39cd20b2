"""The endpoints under `/v1/runs`, which take a specification and show a run's settings, events and curves."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Any

import trio
from starlette.requests import Request
from starlette.responses import Response

from ...client.record.entries import RunSettings
from ...client.record.repeating import Rerun
from ...client.record.store import RunRecord
from ...frontend.spec import FinetuneSpec, GraphSpec, JobSpec
from ...frontend.spec.schema import json_schema
from ...protocol.errors import LocalError
from ..dialects.fields import read_object
from ..dialects.reply import json_response
from ..files.record_store import paginate
from ..limits import PAGE_MAX
from ..refusals import Refused
from .runner import Runner
from .stored import StoredRun
from .verdicts import run_activity

KINDS: dict[str, type[JobSpec]] = {FinetuneSpec.kind: FinetuneSpec, GraphSpec.kind: GraphSpec}
_SHOWN_FIELDS = (
    "id", "kind", "status", "created_at", "finished_at", "error", "settings", "data_hashes", "rerun_of", "steps",
    "jobs", "result_files", "best_step", "start_comparison", "verification", "waiting",
)  # fmt: skip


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


async def show_schemas(_: Runner, request: Request) -> Response:
    """Get the JSON Schema of each kind of run, with the type, range, default and help text of every setting."""
    return json_response(run_schemas())


async def create_run(runner: Runner, request: Request) -> Response:
    """Start a fine-tuning, or the training of a model graph, from its settings."""
    spec = spec_of_run(await read_object(request))
    return json_response(_run_json(runner, runner.create(request.scope["key"], spec).run), status=202)


async def rerun(runner: Runner, request: Request) -> Response:
    """Repeat a run with the changes in the body. A setting that is null is removed."""
    run = _find_run(runner, request)
    earlier = RunSettings(kind=run.kind, spec=run.settings or run.spec, given=run.given_settings)
    repetition = Rerun.of(earlier, await read_object(request))
    active_run = runner.create(
        request.scope["key"],
        repetition.spec,
        rerun_of=run.id,
        given=list(repetition.given.given()),
        data_hashes={name: digest for name, digest in run.data_hashes.items() if name not in repetition.changed},
    )
    return json_response(_run_json(runner, active_run.run), status=202)


async def list_runs(runner: Runner, request: Request) -> Response:
    """List runs, newest first."""
    return paginate(runner.runs_of(request.scope["key"]).records.all(), request, view=partial(_run_json, runner))


async def show_run(runner: Runner, request: Request) -> Response:
    """Get a run's status, resolved settings, data hashes, warnings and result."""
    run = _find_run(runner, request)
    record = runner.record_of(run)
    events = [] if record is None else await trio.to_thread.run_sync(partial(record.events, metrics=False))
    return json_response(
        _run_json(runner, run) | {"notes": [event.detail for event in events if event.level == "warn"]}
    )


async def cancel_run(runner: Runner, request: Request) -> Response:
    """Cancel a run. Completed work is paid."""
    return json_response(_run_json(runner, await runner.cancel(_find_run(runner, request))))


async def remove_run(runner: Runner, request: Request) -> Response:
    """Remove a finished run from the list. Its files and jobs stay."""
    run = _find_run(runner, request)
    if run.is_active:
        raise Refused(409, "has not ended", field="run_id", fix="cancel it, and wait for its jobs to end")
    runner.remove(request.scope["key"], run)
    return json_response({"id": run.id, "object": "run", "deleted": True})


async def list_run_events(runner: Runner, request: Request) -> Response:
    """List a run's stages, notes and metrics, oldest first. `after` is the number of the last event already seen."""
    record = runner.record_of(_find_run(runner, request))
    after = query_number(request, "after")
    node = query_number(request, "node")
    events = [] if record is None else await trio.to_thread.run_sync(partial(record.events, after, node=node))
    return json_response({"object": "list", "data": events[:PAGE_MAX], "has_more": len(events) > PAGE_MAX})


async def show_run_curves(runner: Runner, request: Request) -> Response:
    """Get the whole curve of each metric of a run."""
    return await curves_response(runner.record_of(_find_run(runner, request)), request)


async def curves_response(record: RunRecord | None, request: Request) -> Response:
    """Respond with the steps and values of each metric, for the node that the query names."""
    node = query_number(request, "node")
    curves = {} if record is None else await trio.to_thread.run_sync(partial(record.curves, node=node))
    return json_response({name: curve._asdict() for name, curve in curves.items()})


def _find_run(runner: Runner, request: Request) -> StoredRun:
    return runner.runs_of(request.scope["key"]).records.get(request.path_params["name"])


def query_number(request: Request, name: str) -> int:
    text = request.query_params.get(name, "0")
    if not text.isdecimal() or len(text) > 15:
        raise LocalError(f"is {text[:32]!r}", field=name, fix="give a whole number from 0")
    return int(text)


def _run_json(runner: Runner, run: StoredRun) -> dict[str, Any]:
    run = runner.with_verdict(run)
    return {name: getattr(run, name) for name in _SHOWN_FIELDS} | {
        "object": "run",
        "activity": run_activity(run, runner.orders.session),
        "given": run.given_settings,
        "worse_than_start": run.worse_than_start,
        "checkpoints": [{"step": saved.step_number, "result_file": saved.result_file} for saved in run.checkpoints],
    }
