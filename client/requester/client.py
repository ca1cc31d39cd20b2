"""The network for programs: the same calls for ordinary code and, with `await`, for asyncio and trio.

Nothing needs an address: see `find_account`. A client joins the network with its first call. Clients of one identity
share a connection, which closes with the last of them or with the program.
"""

from __future__ import annotations

import warnings
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator
from contextlib import nullcontext
from datetime import timedelta
from os import PathLike
from typing import TYPE_CHECKING, Concatenate, ParamSpec, TypeVar

import trio

from ...common.phases import begin_phase
from ...frontend.request import prepare_request
from ...scheduler.buyer.request import JobRequest, News, Stage
from ...scheduler.contract.watcher import NO_JOB
from ...scheduler.wire.supervision import supervised
from ..account import find_account
from ..compose import check_network
from ..limits import JOBS_LISTED_MAX
from ..loop import OpenContext, call, call_async, share
from .estimate import Estimate
from .finishing import warn_of_errors
from .result import Result
from .session import Balance, JobSession, open_session
from .summary import JobSummary

if TYPE_CHECKING:
    from ...frontend.request import Orderable

P = ParamSpec("P")
T = TypeVar("T")


def _request_for(order: Orderable, **terms: object) -> JobRequest:
    request = prepare_request(order, **terms)
    if isinstance(order, str | PathLike) and request.terms.report_to not in (None, (), ("none",)):
        message = "report_to has no effect in Client.submit: use cyxnode job watch --report-to"
        warnings.warn_explicit(message, UserWarning, "cyxnode", 0)
    return request


async def _submit_and_bind(session: JobSession, request: JobRequest) -> str:
    name = await session.submit(request)
    try:
        heard, news = await session.events(name, 0)
        while news and not any(isinstance(one, Stage) and one.name == "started" for one in news):
            heard, news = await session.events(name, heard)
    except trio.Cancelled:  # the caller never learns its id
        session.nursery.start_soon(supervised, NO_JOB, session.cancel, name)
        raise
    return name


class Joining:
    """The connection settings that `Client` and `AsyncClient` share."""

    def __init__(
        self,
        *,
        home: str | PathLike[str] | None = None,
        name: str | None = None,
        rpc: str | None = None,
        program: str | None = None,
        bootstrap: Iterable[str] = (),
        faucet: bool | None = None,
        invite: str | PathLike[str] | None = None,
    ) -> None:
        self.account = find_account(
            home=home, name=name, rpc=rpc, program=program, bootstrap=bootstrap, faucet=faucet, invite=invite
        )
        self._session: OpenContext[JobSession] | None = None

    async def _join(self) -> JobSession:
        if self._session is None or self._session.ended.is_set():
            self._session = await share(self.account.folder.absolute(), lambda: open_session(self.account))
        return self._session.value

    async def _leave(self) -> None:
        session = self._session
        self._session = None
        if session is not None:
            await session.close()


class Client(Joining):
    """A synchronous client that submits jobs to the network and downloads their results.

    `home` is the folder of identities and `name` selects one. `rpc` is the Solana RPC URL, `program` the address of the
    escrow program, and `bootstrap` a list of peer addresses. `faucet` requests test funds from a local chain. With
    `invite`, the path of an invite file, the home first joins that network. All are optional. The client connects on
    its first call.
    """

    def __enter__(self) -> Client:
        call(self._join)
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Disconnect. Unfinished jobs are detached, and `result` resumes them later."""
        call(self._leave)

    def estimate(self, order: Orderable, *, budget: str | float | None = None) -> Estimate:
        """Return what live nodes would ask for what `submit` takes, and how long they would take. It pays nothing."""
        self._check_before_capture(order)
        return self._at(JobSession.estimate, prepare_request(order, budget=budget))

    def submit(
        self,
        order: Orderable,
        *,
        budget: str | float | None = None,
        max_cost: str | float | None = None,
        instalment: str | timedelta | None = None,
        wait: bool = True,
    ) -> str:
        """Submit a `Job`, a `PredictJob` or the path of a job file, and return the job's id.

        `budget` limits the total price of the job's contracts and `max_cost` its total cost with fees, both in CYX.
        `instalment`, such as "10m", is the work between two payments and checkpoints. Raises LocalError if the job
        cannot be announced.

        The call returns once a worker's contract is on the chain, or the job has ended without one. The process may
        then exit: the job runs to its end, and `result` downloads it later. With `wait=False` the call returns as soon
        as the job is announced, and the process must keep running until a worker has the data.
        """
        self._check_before_capture(order)
        request = _request_for(order, budget=budget, max_cost=max_cost, instalment=instalment)
        return self._at(_submit_and_bind if wait else JobSession.submit, request)

    def list(self, limit: int = JOBS_LISTED_MAX) -> tuple[JobSummary, ...]:
        """Return the jobs of this identity, newest first."""
        return self._at(JobSession.summaries, limit)

    def watch(self, job: str, *, after: int = 0) -> Iterator[News]:
        """Yield the job's events (state changes and metrics) from its start in this process until it ends, skipping
        the first `after`."""
        heard, news = self._at(JobSession.events, job, after)
        while news:
            yield from news
            heard, news = self._at(JobSession.events, job, heard)

    def cancel(self, job: str) -> None:
        """Cancel a job. Completed work is paid, and `result` returns the partial result."""
        self._at(JobSession.cancel, job)

    def result(self, job: str) -> Result:
        """Wait for a job to end and return its result, with the adapter of a fine-tuning among its `files`. This also
        works for jobs that an earlier process submitted."""
        return warn_of_errors(self._at(JobSession.result, job))

    def balance(self) -> Balance:
        """Return the funds that this identity can spend."""
        return self._at(JobSession.balance)

    def _check_before_capture(self, order: Orderable) -> None:
        if not isinstance(order, JobRequest):
            check_reachable(self)

    def _at(self, work: Callable[Concatenate[JobSession, P], Awaitable[T]], *args: P.args, **options: P.kwargs) -> T:
        async def there() -> T:
            return await work(await self._join(), *args, **options)

        return call(there)


def check_reachable(client: Client) -> None:
    """Raise the error that connecting would raise, without connecting. This is for use before slow preparations."""
    if isinstance(client, Client) and client._session is None:  # a program may pass a wrapper of its own
        begin_phase("checking the network")
        call(check_network, client.account)


def in_session(
    client: Client, work: Callable[Concatenate[JobSession, P], Awaitable[T]], *args: P.args, **options: P.kwargs
) -> T:
    """Run a method of the client's session. A client that was not connected is disconnected again."""
    with client if client._session is None else nullcontext():
        return client._at(work, *args, **options)


class AsyncClient(Joining):
    """The asynchronous version of `Client`, with the same arguments. It works under asyncio and trio."""

    async def __aenter__(self) -> AsyncClient:
        await call_async(self._join)
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """See `Client.close`."""
        await call_async(self._leave)

    async def estimate(self, order: Orderable, *, budget: str | float | None = None) -> Estimate:
        """See `Client.estimate`. Capturing the model blocks the event loop."""
        await call_async(self._join)  # a missing network is reported before the capture
        return await self._at(JobSession.estimate, prepare_request(order, budget=budget))

    async def submit(
        self,
        order: Orderable,
        *,
        budget: str | float | None = None,
        max_cost: str | float | None = None,
        instalment: str | timedelta | None = None,
        wait: bool = True,
    ) -> str:
        """See `Client.submit`. Capturing the model blocks the event loop."""
        await call_async(self._join)  # a missing network is reported before the capture
        request = _request_for(order, budget=budget, max_cost=max_cost, instalment=instalment)
        return await self._at(_submit_and_bind if wait else JobSession.submit, request)

    async def list(self, limit: int = JOBS_LISTED_MAX) -> tuple[JobSummary, ...]:
        """See `Client.list`."""
        return await self._at(JobSession.summaries, limit)

    async def watch(self, job: str, *, after: int = 0) -> AsyncIterator[News]:
        """See `Client.watch`."""
        heard, news = await self._at(JobSession.events, job, after)
        while news:
            for one in news:
                yield one
            heard, news = await self._at(JobSession.events, job, heard)

    async def cancel(self, job: str) -> None:
        """See `Client.cancel`."""
        await self._at(JobSession.cancel, job)

    async def result(self, job: str) -> Result:
        """See `Client.result`."""
        return warn_of_errors(await self._at(JobSession.result, job))

    async def balance(self) -> Balance:
        """See `Client.balance`."""
        return await self._at(JobSession.balance)

    async def _at(
        self, work: Callable[Concatenate[JobSession, P], Awaitable[T]], *args: P.args, **options: P.kwargs
    ) -> T:
        async def there() -> T:
            return await work(await self._join(), *args, **options)

        return await call_async(there)
