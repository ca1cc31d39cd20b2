"""The endpoints by which a job's buyer moves on a job that waits for jurors, was refused, or has stopped."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import msgspec
from starlette.requests import Request

from ...protocol.errors import LocalError
from ...scheduler.buyer.purchase.unpaid import AcceptedWork
from ..auth.orders import refuse_script
from ..refusals import Refused
from ..routes.body import Body, read_object
from ..routes.declaration import route
from .looking import VisibleJobs


class RetryFields(msgspec.Struct, kw_only=True):
    """`same_workers` admits the providers whose claims failed, and `no_jury` sells the rest unverified."""

    same_workers: bool = False
    no_jury: bool = False


RETRY = Body(RetryFields)


@route("POST", "/v1/jobs/{name}/accept", works_offline=False)
async def accept_job(visible_jobs: VisibleJobs, request: Request) -> AcceptedWork:
    """Pay for the instalments that wait for missing jurors or were refused, and take them unverified."""
    summary = await visible_jobs.find(request)
    if await read_object(request):
        raise LocalError("has fields, but this route accepts all waiting work", field="body", fix="send no body")
    with _state_conflicts():
        return await visible_jobs.session.accept(summary.job_id)


@route("POST", "/v1/jobs/{name}/retry", RETRY, status=204, works_offline=False)
async def retry_job(visible_jobs: VisibleJobs, request: Request) -> None:
    """Offer the rest of a job again after a refused or failed claim."""
    summary = await visible_jobs.find(request)
    refuse_script(summary.kind)
    body = RETRY.parse(await read_object(request))
    with _state_conflicts():
        await visible_jobs.session.retry(summary.job_id, same_workers=body.same_workers, no_jury=body.no_jury)


@contextmanager
def _state_conflicts() -> Iterator[None]:
    """Answer with status 409 where a decision does not apply to the job's state."""
    try:
        yield
    except LocalError as error:
        if error.field != "job":
            raise
        raise Refused(409, error.message, field="job_id", fix=error.fix) from None
