"""The endpoints under `/v1/jobs` that list and cancel jobs, and return their status, result, receipt and events."""

from __future__ import annotations

from dataclasses import dataclass, fields, replace
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Annotated, Any

from msgspec import Meta, Struct
from starlette.requests import Request
from starlette.responses import FileResponse, Response
from starlette.types import ASGIApp

from ...client.limits import JOBS_LISTED_MAX
from ...client.record.states import JobState
from ...client.record.store import RunRecord
from ...client.requester.job_index import RESULTS
from ...client.requester.queue import NetworkQueue, QueuedJob
from ...client.requester.session import JobSession
from ...client.requester.summary import JobSummary
from ...client.requester.worker_figures import saved_worker_figures
from ...scheduler.buyer.log.job_log import JobLog, read_job_log
from ...scheduler.buyer.log.phases import JobPhase, Outcome
from ...scheduler.buyer.receipts import Receipt
from ...scheduler.buyer.request import JobUpdate, Stage
from ...scheduler.contract.stage_facts import StageFacts
from ..dialects.reply import SendEvents, encode_event, event_stream
from ..refusals import Refused
from ..routes.declaration import BINARY, EVENTS, route
from ..routes.responses import Listing
from ..runs.catalogue import Catalogue
from ..runs.objects import WAITING_STATES, CurvePoints
from ..runs.serving import NodeQuery, read_curves
from .objects import Job, JobDetail, JobStatus


class JobQuery(Struct, kw_only=True):
    limit: Annotated[int, Meta(ge=1, le=JOBS_LISTED_MAX)] = 100
    after: str = ""


@dataclass(frozen=True, slots=True)
class VisibleJobs:
    """The jobs of a session that one API key may see."""

    session: JobSession
    catalogue: Catalogue

    async def summary(self, name: str) -> JobSummary:
        """Return the job with this id or id prefix, or the record with this id. Raises Refused if it is not visible."""
        summary = None
        if (entry := self.session.job_index.records.get(name)) is not None:
            if entry.is_listed and self.catalogue.may_see(entry):
                summary = next(iter(await self.session.record_summaries([entry])), None)
        elif self.catalogue.runs.key.sees_all:
            summary = await self.session.summary(name)
        elif len(numbers := list(self.catalogue.entries_of_jobs(name))) == 1:
            job_log = read_job_log(self.session.service.party.journal, numbers[0])
            summary = None if job_log is None else await self.session.summary(job_log.name)
        if summary is None:
            raise Refused(404, f"there is no job {name[:64]}", field="job_id", fix="see GET /v1/jobs")
        return summary

    async def find(self, request: Request) -> JobSummary:
        """Return the job that the request's path names. Raises Refused if it is not visible, or a run without a job."""
        summary = await self.summary(request.path_params["name"])
        if not summary.number:
            raise Refused(409, "is a run that has ordered no job", field="job_id", fix="see GET /v1/runs")
        return summary

    def record(self, summary: JobSummary) -> RunRecord | None:
        """Return the record of a job's run, if it has one."""
        return self.session.job_index.record(self.session.job_index.find(summary.job_id))


@route("GET", "/v1/jobs")
async def list_jobs(visible_jobs: VisibleJobs, query: JobQuery) -> Listing[Job]:
    """List jobs, newest first, as `cyxnode job list` does. `after` is the last `job_id` of the previous page."""
    session = visible_jobs.session
    before = session.job_index.find_record((await visible_jobs.summary(query.after)).job_id).id if query.after else None
    summaries = await session.summaries(query.limit + 1, visible_jobs.catalogue.visible(before=before))
    return Listing(data=list(map(_job_object, summaries[: query.limit])), has_more=len(summaries) > query.limit)


@route("GET", "/v1/queue")
async def show_queue(visible_jobs: VisibleJobs) -> NetworkQueue:
    """Get the queue of each provider. Only an owner key sees the ids, names and members of other keys' jobs."""
    queue = await visible_jobs.session.queue()
    if not visible_jobs.catalogue.runs.key.sees_all:
        open_jobs = visible_jobs.session.job_index.latest(-1, visible_jobs.catalogue.visible(is_open=True))
        own_ids = {job_log.name for job_log in open_jobs}

        def visible(job: QueuedJob) -> QueuedJob:
            return job if job.job_id in own_ids else replace(job, job_id="", member="", name="", own=False)

        providers = (replace(provider, jobs=tuple(map(visible, provider.jobs))) for provider in queue.providers)
        queue = replace(queue, providers=tuple(providers))
    return queue


@route("GET", "/v1/jobs/{name}")
async def show_job(visible_jobs: VisibleJobs, request: Request) -> JobDetail:
    """Get the status and result of a job.

    If the job cannot go on by itself, `waiting` says why, and you decide with `/accept` or `/retry`. Both answer 409 if
    nothing waits. A stopped job keeps its part of the key's budget until it is retried or cancelled. Its run stays
    `running`, but a run with `nodes` cancels the job and goes on without it.
    """
    summary = await visible_jobs.summary(request.path_params["name"])
    session = visible_jobs.session
    job_log = session.job_index.lookup(summary.job_id)
    job = JobDetail(
        **_fields_of(_job_object(summary)),
        metrics=session.metrics.get(summary.number),
        started_at=_iso_time(None if job_log is None else job_log.stages.get("started")),
    )
    if summary.kind == "train":
        training = visible_jobs.catalogue.training(session.job_index.find_record(summary.job_id))
        job = replace(job, settings=training.applied_settings, data_hashes=training.data_hashes)
    if job_log is not None and job_log.phase is JobPhase.SETTLED:
        files = session.job_index.results(await session.ended(summary.job_id))
        job = replace(job, receipt_id=summary.job_id if "receipt" in files else None, **saved_worker_figures(files))
        if "answers" in files:
            job = replace(job, result=(await session.result(summary.job_id)).answers)
    return job


@route("GET", "/v1/jobs/{name}/curves")
async def show_job_curves(visible_jobs: VisibleJobs, request: Request, query: NodeQuery) -> dict[str, CurvePoints]:
    """Get the whole curve of each metric of a training job's run."""
    return await read_curves(visible_jobs.record(await visible_jobs.find(request)), query)


@route("GET", "/v1/jobs/{name}/result", media=(BINARY,))
async def fetch_result(visible_jobs: VisibleJobs, request: Request) -> Response:
    """Wait for a job to end and download its result: weights or predictions as safetensors, responses as JSON.

    The header `x-cyxnode-verification` says whether it was verified.
    """
    summary = await visible_jobs.find(request)
    name = summary.job_id
    if summary.kind == "script":
        fix = "run `cyxnode job result` in the gateway's home"
        raise Refused(404, "is a script job, whose files the gateway does not serve", field="job_id", fix=fix)
    job_index = visible_jobs.session.job_index
    job_log = await visible_jobs.session.ended(name)
    path = next((path for kind, path in job_index.results(job_log).items() if kind in RESULTS), None)
    if path is None:
        cause = "its run was deleted" if job_log.is_deleted else job_log.shortcoming or job_log.outcome
        raise _missing_file(f"{name} has no result: {cause}", "" if job_log.is_deleted else job_log.cause_facts.fix)
    headers = {"x-cyxnode-verification": str(job_log.verification)}
    return FileResponse(path, headers=headers, media_type="application/octet-stream", filename=Path(path).name)


@route("GET", "/v1/jobs/{name}/receipt")
async def show_receipt(visible_jobs: VisibleJobs, request: Request) -> Receipt:
    """Get the receipt of a job, which anyone can check with `cyxnode receipt verify`."""
    summary = await visible_jobs.find(request)
    if summary.kind == "converse":
        raise Refused(
            404, "is a conversation: each response has its own receipt", field="job_id", fix="see GET /v1/answers"
        )
    result = await visible_jobs.session.result(summary.job_id)
    if result.receipt is None:
        raise _missing_file(f"{result.job} has no receipt: {result.reason or result.view.label}", result.fix)
    return dict(result.receipt)


def _missing_file(text: str, fix: str) -> Refused:
    """Return the error for a job that has ended without a file. `text` already includes the fix."""
    error = Refused(404, text, field="job_id")
    error.fix = fix
    return error


@route("DELETE", "/v1/jobs/{name}", status=204)
async def cancel_job(visible_jobs: VisibleJobs, request: Request) -> None:
    """Cancel a job. Completed work is paid."""
    summary = await visible_jobs.find(request)
    if summary.kind == "converse":
        raise Refused(
            400,
            "is a conversation, which is paid per response",
            field="job_id",
            fix="stop sending requests, and it ends by itself",
        )
    await visible_jobs.session.cancel(summary.job_id)


@route("GET", "/v1/jobs/{name}/events", media=(EVENTS,))
async def watch_job(visible_jobs: VisibleJobs, request: Request) -> ASGIApp:
    """Stream a job's events as server-sent events, from the oldest one stored until the job ends."""
    name = (await visible_jobs.find(request)).job_id
    cursor, events = await visible_jobs.session.events(name, 0)
    if not events:  # this process is not running the job, so replay its recorded stages
        events = _recorded_stages(visible_jobs.session.job_index.find(name))
    return event_stream(partial(_send_events, visible_jobs.session, name, cursor, events))


def _recorded_stages(job_log: JobLog) -> list[JobUpdate]:
    """Return each stage of a job once. The payment stage is unverified if any instalment was paid without a jury."""
    return [
        Stage(
            name,
            at_ms,
            job_log.details.get(name, ""),
            unverified=name == "carried" and job_log.unverified,
            facts=job_log.facts.get(name, StageFacts()),
        )
        for name, at_ms in job_log.stages.items()
    ]


async def _send_events(session: JobSession, name: str, cursor: int, events: list[JobUpdate], send: SendEvents) -> bytes:
    """Send `events`, and then those of the job from `cursor` on."""
    while events:
        await send(b"".join(_encode_job_event(job_event) for job_event in events))
        cursor, events = await session.events(name, cursor)
    return encode_event({}, "end")


def _encode_job_event(job_event: JobUpdate) -> bytes:
    return encode_event(job_event, "stage" if isinstance(job_event, Stage) else "progress")


def _job_object(summary: JobSummary) -> Job:
    status = _status(summary.job_state, summary.outcome)
    return Job(**_fields_of(summary), status=status, completed_at=_iso_time(summary.completed_at_ms))


def _status(state: JobState, outcome: Outcome | None) -> JobStatus:
    if outcome is not None:
        return "completed" if outcome.is_success else "failed"
    return "pending" if state in (JobState.PREPARING, *WAITING_STATES) else "running"


def _fields_of(summary: JobSummary) -> dict[str, Any]:
    return {field.name: getattr(summary, field.name) for field in fields(summary)}


def _iso_time(unix_ms: int | None) -> str | None:
    return None if unix_ms is None else datetime.fromtimestamp(unix_ms / 1_000, UTC).isoformat()
