"""`POST /v1/jobs`: submits prompts, a packed training job or a model graph as a job."""

from __future__ import annotations

from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any, Literal

import msgspec
import trio
from starlette.requests import Request

from ...client.record.run_view import RunView
from ...client.requester.packed import read_packed
from ...client.requester.stored_limits import TRAIN, stored_limits, under_stored_limits, with_stored_limits
from ...extensions.serving.buyer.asking import absence_after_wait, inference_request, restrict_to
from ...extensions.serving.router.providers import ModelProviders
from ...prepare.spec.graph_request import graph_request_schema, graph_spec
from ...protocol.errors import LocalError
from ...protocol.inference import InferTask
from ...protocol.limits.job import PROVIDER_POLL_S
from ...scheduler.buyer.request import JobRequest
from ...scheduler.buyer.terms import JobTerms, terms_of
from ...scheduler.buyer.waiting import with_deadline
from ..auth.keys import Key
from ..auth.orders import Orders
from ..dialects.sampling import SamplingFields, Temperature
from ..dialects.tasks import Text, output_token_limit, parse_output_schema, validate_task
from ..files.files import Files
from ..limits import PROMPT_BODY_MAX_BYTES
from ..refusals import Refused
from ..routes.body import Body, read_object
from ..routes.declaration import BodySchema, route
from ..routing.market import Market
from ..runs.runner import Runner
from ..terms import terms_given, with_terms
from .objects import SubmittedJob

IGNORED_FIELDS = frozenset(["client_key", "metadata", "timestamp"])


class JobFields(SamplingFields, kw_only=True):
    """An inference job. `budget` limits its contract prices and `max_cost` its total cost, in CYX."""

    model: str
    prompt: Text | list[Text]
    type: str = "inference"
    system: str = ""
    max_tokens: int | None = None
    temperature: Temperature = 0
    seed: int = 0
    response_format: dict[str, Any] | None = None


class TrainingFields(msgspec.Struct, kw_only=True):
    """A packed training job.

    `file` is the id of an uploaded file from `cyxnode submit train --pack`. Limits given here, in CYX, override those
    in the file.
    """

    type: Literal["training"]
    file: str


_CAPTURE_TERMS = ("memory_mb", "patience")  # they are checked against the captured job, and packed with it
JOB = Body(with_terms(JobFields, (*_CAPTURE_TERMS, "instalment", "required_device")), ignored=IGNORED_FIELDS)
TRAINING = Body(with_terms(TrainingFields, _CAPTURE_TERMS), ignored=IGNORED_FIELDS)


def _graph_schema() -> dict[str, Any]:
    schema = graph_request_schema()
    schema["properties"] |= {name: {} for name in sorted(IGNORED_FIELDS)}
    return schema


@route("POST", "/v1/jobs", JOB, TRAINING, BodySchema("GraphJobRequest", _graph_schema), status=202, works_offline=False)
async def submit(runner: Runner, market: Market, request: Request, key: Key) -> SubmittedJob:
    """Submit an inference or training job. Returns its `job_id` just before the job is announced."""
    fields = await read_object(request, PROMPT_BODY_MAX_BYTES)
    if fields.keys() & {"model_definition", "dataset_uri"}:
        return await _submit_graph(runner, key, fields)
    if fields.get("type") == "training":
        job = await _training_request(runner, runner.runs_of(key).files, TRAINING.parse(fields))
    else:
        job = await _prompts_request(market, runner.orders, key, JOB.parse(fields), request)
    starts_in_s = await runner.market.service.providers.earliest_start_s(job)
    return _accepted(runner, await runner.orders.place(key, job), starts_in_s)


def _accepted(runner: Runner, job_id: str, starts_in_s: float) -> SubmittedJob:
    now = datetime.now(UTC)
    job_log = runner.orders.session.job_index.find(job_id)
    return SubmittedJob(
        job_id=job_id,
        job_state=RunView.of(job_log, round(1_000 * now.timestamp()), running=True).state,
        verification=job_log.verification,
        submitted_at=now.isoformat(),
        estimated_start=(now + timedelta(seconds=starts_in_s)).isoformat(),
    )


async def _submit_graph(runner: Runner, key: Key, fields: dict[str, Any]) -> SubmittedJob:
    """Start a run, and wait until it has its job. A run that is refused before then is not kept."""
    if "type" in fields and "job_type" not in fields:
        fields["job_type"] = fields.pop("type")
    spec = graph_spec({name: value for name, value in fields.items() if name not in IGNORED_FIELDS})
    if spec.terms().nodes:
        fix = "send the settings to POST /v1/runs"
        raise LocalError("splits training into several jobs, but this route submits only one", field="nodes", fix=fix)
    active_run = runner.create(key, spec, route="jobs")
    await active_run.placed.wait()
    if active_run.error is not None and not active_run.jobs:
        runner.remove(active_run.current)
        raise active_run.error
    job = _accepted(runner, active_run.jobs[0], active_run.starts_in_s)
    job.notes = active_run.notes
    job.run_id = active_run.run.id
    return job


async def _training_request(runner: Runner, files: Files, body: TrainingFields) -> JobRequest:
    job = await trio.to_thread.run_sync(read_packed, files.path(files.records.get(body.file)))
    limits = stored_limits(runner.orders.session.folder.parent, TRAIN, terms_given(body))
    terms = under_stored_limits(job.terms.updated(terms_given(body)), limits).restricted_to(runner.market.only)
    return replace(job, terms=replace(terms, budget=terms.budget or job.terms.budget))


async def _prompts_request(market: Market, orders: Orders, key: Key, body: JobFields, request: Request) -> JobRequest:
    if body.type not in ("inference", "infer"):
        raise LocalError("is not a supported job type", field="type", fix="inference or training")
    task = InferTask(
        prompts=(body.prompt,) if isinstance(body.prompt, str) else tuple(body.prompt),
        system=body.system,
        form=await parse_output_schema(body.response_format, "response_format"),
        num_predict=output_token_limit(body.max_tokens),
        salt=key.digest,  # Different keys never share a worker's prefix cache.
        **body.sampling,
    )
    given = with_stored_limits(orders.session.folder.parent, ("submit", "infer"), terms_given(body))
    terms = with_deadline(terms_of(given), market.service.party.wire.clock)
    providers = await _find_model(market, body.model, terms, request)
    terms = terms.restricted_to(providers.sellers.only)
    sellers = await market.service.resolve(terms.sellers)
    providers = replace(providers, sellers=replace(providers.sellers, only=sellers.only))
    if providers.hosted is not None:
        async with orders.budgets.reserve(key, 1):  # A key without a budget must not make a node load anything.
            pass
        providers = await market.hosts.prepare(providers.hosted, providers.sellers)
    task = msgspec.structs.replace(task, num_predict=min(task.num_predict, providers.context))
    return inference_request(providers, validate_task(task, "prompt"), terms)


async def _find_model(market: Market, name: str, terms: JobTerms, request: Request) -> ModelProviders:
    """Find a job's model. If nobody serves it, wait as long as the job's `wait` allows and its client stays."""
    clock = market.service.party.wire.clock
    while True:
        try:
            return await market.find(name, vectors=False, judged=bool(terms.min_jurors), for_job=True)
        except Refused as refusal:
            if refusal.status != 404 or not terms.wait_s:
                raise
            remaining_s = (terms.start_by_ms - clock.unix_ms()) / 1_000
            if remaining_s <= 0:
                offers = restrict_to(market.service.presence.alive(), market.only)
                message = absence_after_wait(refusal.message, terms, offers)
                raise Refused(404, message, field=refusal.field, fix=refusal.fix) from None
            with trio.move_on_after(min(PROVIDER_POLL_S, remaining_s)):
                await request.receive()  # The body has been read, so the next message is the disconnection.
                raise
