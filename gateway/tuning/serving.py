"""The endpoints of OpenAI's fine-tuning API, under `/v1/fine_tuning/jobs`."""

from __future__ import annotations

import secrets
from dataclasses import replace

import trio
from starlette.requests import Request
from starlette.responses import Response

from ...frontend.spec import UNSET, FinetuneSpec
from ...protocol.errors import LocalError
from ...scheduler.buyer.terms import TERMS
from ..auth.keys import Key
from ..dialects.fields import read_object
from ..dialects.reply import json_response
from ..files.record_store import paginate
from ..refusals import Refused
from ..runs.runner import Runner
from ..runs.stored import StoredRun
from .legacy import older_events
from .translation import FILE_FIELDS, openai_fields, spec_of_request
from .views import checkpoints_of, events_of, tuning_of

_ID_FIELD = "fine_tuning_job_id"


async def create_tuning(runner: Runner, request: Request) -> Response:
    """Create a fine-tuning job."""
    key: Key = request.scope["key"]
    body = await read_object(request)
    fields = openai_fields(body)
    spec = spec_of_request(body)
    for field in FILE_FIELDS.values():
        file_id = getattr(fields, field)
        if file_id is not None and runner.runs_of(key).files.records.get(file_id).purpose != "fine-tune":
            raise LocalError("was uploaded for another purpose", field=field, fix="upload it with purpose=fine-tune")
    if spec.seed is UNSET:  # OpenAI's API draws one.
        spec = spec.updated({"seed": secrets.randbelow(2**31)})
    terms = {name: value for name, value in body.items() if name in TERMS and value is not None}
    active_run = runner.create(
        key, spec, route="fine_tuning", metadata=fields.metadata, suffix=fields.suffix, written_terms=terms
    )
    return json_response(tuning_of(runner.with_verdict(active_run.run)))


async def list_tunings(runner: Runner, request: Request) -> Response:
    """List fine-tuning jobs, newest first."""
    metadata_filter = {
        (name[9:-1], value) for name, value in request.query_params.items() if name.startswith("metadata[")
    }
    runs = [
        run
        for run in runner.runs_of(request.scope["key"]).records.all()
        if run.kind == FinetuneSpec.kind and metadata_filter <= (run.metadata or {}).items()
    ]
    return paginate(runs, request, view=lambda run: tuning_of(runner.with_verdict(run)))


async def show_tuning(runner: Runner, request: Request) -> Response:
    """Get the status of a fine-tuning job."""
    return json_response(tuning_of(runner.with_verdict(_find_tuning(runner, request))))


async def cancel_tuning(runner: Runner, request: Request) -> Response:
    """Cancel a fine-tuning job. Completed work is paid."""
    return json_response(tuning_of(runner.with_verdict(await runner.cancel(_find_tuning(runner, request)))))


async def list_events(runner: Runner, request: Request) -> Response:
    """List the events of a fine-tuning job, newest first."""
    run = _find_tuning(runner, request)
    events = older_events(runner.runs_of(request.scope["key"]), run.id)
    if (record := runner.record_of(run)) is not None:
        await trio.to_thread.run_sync(events.extend, events_of(run, record))
    return paginate(events[::-1], request)


async def list_checkpoints(runner: Runner, request: Request) -> Response:
    """List the checkpoints of a fine-tuning job that are paid so far, the last step first."""
    run = _find_tuning(runner, request)
    checkpoints = await trio.to_thread.run_sync(lambda: list(checkpoints_of(run, runner.record_of(run))))
    return paginate(checkpoints, request, default_limit=10)


def _find_tuning(runner: Runner, request: Request) -> StoredRun:
    records = replace(runner.runs_of(request.scope["key"]).records, id_field=_ID_FIELD)
    run = records.get(request.path_params["name"])
    if run.kind != FinetuneSpec.kind:
        raise Refused(404, "is not a fine-tuning", field=_ID_FIELD, fix=f"see GET /v1/runs/{run.id}")
    return run
