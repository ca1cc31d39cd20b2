"""The endpoints of OpenAI's fine-tuning API, under `/v1/fine_tuning/jobs`."""

from __future__ import annotations

import secrets

import msgspec
import trio
from starlette.requests import Request

from ...prepare.spec import UNSET, FinetuneSpec
from ...protocol.errors import LocalError
from ...scheduler.buyer.terms import TERMS
from ..auth.keys import Key
from ..files.pages import Page, PageQuery, PageSize, paginate
from ..refusals import Refused
from ..routes.body import read_object
from ..routes.declaration import route
from ..runs.catalogue import Catalogue
from ..runs.runner import Runner
from ..runs.training import KeyRun
from .legacy import older_events
from .objects import Event, Tuning, TuningCheckpoint
from .translation import FILE_FIELDS, TUNING, openai_fields, spec_of_request
from .views import checkpoints_of, events_of, tuning_of

_ID_FIELD = "fine_tuning_job_id"


class TuningQuery(PageQuery, kw_only=True):
    metadata: dict[str, str] = msgspec.field(default_factory=dict)


class CheckpointQuery(PageQuery, kw_only=True):
    limit: PageSize = 10


@route("POST", "/v1/fine_tuning/jobs", TUNING, works_offline=False)
async def create_tuning(runner: Runner, request: Request, key: Key) -> Tuning:
    """Create a fine-tuning job.

    This orders a run of `/v1/runs`, under the same id. Any setting may stand in `extra_body` or among the
    `hyperparameters`. To continue a fine-tuning, give its `ft:` model or checkpoint as `model`.

    `method` is `supervised` or `dpo`; without it, the data decides. `learning_rate_multiplier` scales the method's
    default rate, and without a method implies `supervised`. The default `seed` is random, whereas it is 0 everywhere
    else.
    """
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
    return tuning_of(active_run.current)


@route("GET", "/v1/fine_tuning/jobs")
async def list_tunings(catalogue: Catalogue, query: TuningQuery) -> Page[Tuning]:
    """List fine-tuning jobs, newest first."""
    return catalogue.page(catalogue.ordered(is_tuning=True), query, tuning_of, query.metadata)


@route("GET", "/v1/fine_tuning/jobs/{name}")
async def show_tuning(catalogue: Catalogue, request: Request) -> Tuning:
    """Get the status of a fine-tuning job.

    Once it is prepared, its `hyperparameters` have the resolved values. `batch_size` stays `auto` for packed batches,
    and so does `n_epochs` with `max_steps`.
    """
    return tuning_of(_find_tuning(catalogue, request))


@route("POST", "/v1/fine_tuning/jobs/{name}/cancel", works_offline=False)
async def cancel_tuning(runner: Runner, catalogue: Catalogue, request: Request) -> Tuning:
    """Cancel a fine-tuning job. Completed work is paid."""
    await runner.cancel(_find_tuning(catalogue, request))
    return tuning_of(_find_tuning(catalogue, request))


@route("GET", "/v1/fine_tuning/jobs/{name}/events")
async def list_events(catalogue: Catalogue, request: Request, query: PageQuery) -> Page[Event]:
    """List the events of a fine-tuning job, newest first."""
    run = _find_tuning(catalogue, request)
    events = older_events(run.runs, run.id)
    if run.record is not None:
        await trio.to_thread.run_sync(events.extend, events_of(run.id, run.steps or 0, run.record))
    return paginate(events[::-1], query)


@route("GET", "/v1/fine_tuning/jobs/{name}/checkpoints")
async def list_checkpoints(catalogue: Catalogue, request: Request, query: CheckpointQuery) -> Page[TuningCheckpoint]:
    """List the checkpoints of a fine-tuning job that are paid so far, the last step first."""
    run = _find_tuning(catalogue, request)
    checkpoints = await trio.to_thread.run_sync(lambda: list(checkpoints_of(run.stored, run.record)))
    return paginate(checkpoints, query)


def _find_tuning(catalogue: Catalogue, request: Request) -> KeyRun:
    run = catalogue.run(request.path_params["name"], _ID_FIELD)
    if run.stored.kind != FinetuneSpec.kind:
        raise Refused(404, "is not a fine-tuning", field=_ID_FIELD, fix=f"see GET /v1/runs/{run.id}")
    return run
