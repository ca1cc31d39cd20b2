"""`GET /v1/jobs` and what stands below a job: its state and result, its receipt, its news as they come."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

import msgspec
import trio
from starlette.requests import Request
from starlette.responses import FileResponse, Response
from starlette.types import Receive, Scope, Send

from ...client.json_keys import with_standard_keys
from ...client.limits import JOBS_LISTED_MAX
from ...client.requester.job_index import RESULTS
from ...client.requester.session import JobSession
from ...client.requester.summary import JobSummary
from ...client.requester.worker_figures import saved_worker_figures
from ...scheduler.buyer.log.phases import FINAL, JobPhase
from ...scheduler.buyer.request import News, Stage
from ...scheduler.wire.supervision import plain_nursery
from ..auth.keys import Key, Keys
from ..dialects.reply import event, written
from ..refusals import Refused


@dataclass(frozen=True, slots=True)
class Counter:
    """What one key sees of a session."""

    session: JobSession
    keys: Keys
    key: Key

    async def summaries(self) -> list[JobSummary]:
        """The newest first."""
        return self._seen(await self.session.summaries(JOBS_LISTED_MAX))

    def _seen(self, found: Iterable[JobSummary]) -> list[JobSummary]:
        own = set(self.keys.jobs(self.key))
        return [one for one in found if self.key.sees_all or not own.isdisjoint((one.job_id, *one.earlier_ids))]

    async def find(self, request: Request) -> JobSummary:
        """The one that a path names by its id, or the beginning of it."""
        name = request.path_params["name"]
        found = await self.session.summary(name)
        if found is None or not self._seen([found]):
            raise Refused(404, f"there is no job {name[:64]}", field="job_id", fix="see GET /v1/jobs")
        return found


async def list_jobs(counter: Counter, _: Request) -> Response:
    """List jobs, newest first."""
    return written({"data": [_card(one) for one in await counter.summaries()]})


async def show_job(counter: Counter, request: Request) -> Response:
    """Get the status and result of a job."""
    one = await counter.find(request)
    card = _card(one) | {"metrics": counter.session.metrics.get(one.number)}
    if one.status == JobPhase.SETTLED.value:
        files = counter.session.book.results(await counter.session.ended(one.job_id))
        card["receipt_id"] = one.job_id if "receipt" in files else None
        card |= saved_worker_figures(files)
        if "answers" in files:
            card["result"] = (await counter.session.result(one.job_id)).answers
    return written(card)


async def fetch_result(counter: Counter, request: Request) -> Response:
    """Wait for a job to end and download its result: weights or predictions as safetensors, responses as JSON."""
    name = (await counter.find(request)).job_id
    book = counter.session.book
    told = await counter.session.ended(name)
    path = next((path for what, path in book.results(told).items() if what in RESULTS), None)
    if path is None:
        raise Refused(404, f"{name} has no result: {told.shortcoming or told.phase.value}", field="job_id")
    return FileResponse(path, media_type="application/octet-stream", filename=Path(path).name)


async def show_receipt(counter: Counter, request: Request) -> Response:
    """Get the receipt of a job, which anyone can check with `cyxnode receipt verify`."""
    one = await counter.find(request)
    if one.kind == "converse":
        raise Refused(
            404, "is a conversation: each response has its own receipt", field="job_id", fix="see GET /v1/answers"
        )
    result = await counter.session.result(one.job_id)
    if result.receipt is None:
        raise Refused(404, f"{result.job} has no receipt: {result.reason or result.status}", field="job_id")
    return written(dict(result.receipt))


async def cancel_job(counter: Counter, request: Request) -> Response:
    """Cancel a job. Completed work is paid."""
    one = await counter.find(request)
    if one.kind == "converse":
        raise Refused(
            400,
            "is a conversation, which is paid per response",
            field="job_id",
            fix="stop sending requests, and it ends by itself",
        )
    await counter.session.cancel(one.job_id)
    return Response(status_code=204)


async def watch_job(counter: Counter, request: Request) -> _Watched:
    """Stream a job's events as server-sent events, from the oldest one stored until the job ends."""
    name = (await counter.find(request)).job_id
    heard, news = await counter.session.events(name, 0)
    if not news:  # nobody here follows it: its course until now
        told = counter.session.book.find(name)
        news = [Stage(stage, at_ms, told.details.get(stage, "")) for stage, at_ms in told.stages.items()]
    return _Watched(counter.session, name, heard, news)


@dataclass(frozen=True, slots=True)
class _Watched:
    """An ASGI application."""

    session: JobSession
    name: str
    heard: int
    news: list[News]

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        headers = [(b"content-type", b"text/event-stream"), (b"cache-control", b"no-store")]
        await send({"type": "http.response.start", "status": 200, "headers": headers})
        async with plain_nursery() as nursery:
            nursery.start_soon(_until_left, receive, nursery.cancel_scope)
            heard = self.heard
            news = self.news
            while news:
                data = b"".join(event(*_told(one)) for one in news)
                await send({"type": "http.response.body", "body": data, "more_body": True})
                heard, news = await self.session.events(self.name, heard)
            await send({"type": "http.response.body", "body": event({}, "end"), "more_body": False})
            nursery.cancel_scope.cancel()


async def _until_left(receive: Receive, scope: trio.CancelScope) -> None:
    while (await receive())["type"] != "http.disconnect":
        pass
    scope.cancel()


def _told(news: News) -> tuple[News, str]:
    """With a name for what it is."""
    return news, "stage" if isinstance(news, Stage) else "progress"


def _card(one: JobSummary) -> dict[str, object]:
    """As the command line tells it, under a status that takes no knowledge of markets."""
    status = "pending" if one.worker == "" else "running"
    if one.status in {phase.value for phase in FINAL}:
        status = "completed" if one.status == JobPhase.SETTLED.value else "failed"
    return {
        **with_standard_keys(msgspec.to_builtins(one)),
        "phase": one.status,
        "status": status,
        "completed_at": _time(one.completed_at_ms),
    }


def _time(unix_ms: int | None) -> str | None:
    return None if unix_ms is None else datetime.fromtimestamp(unix_ms / 1_000, UTC).isoformat()
