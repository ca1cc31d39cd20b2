"""The two ways in which the driver reaches the network: a session in a trio loop, and a blocking `Client`.

The driver awaits nothing but its host and its observer. With `ClientHost` it therefore never suspends, and
`run_blocking` runs it in the caller's thread, where the user's model, callbacks and Ctrl-C belong.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Protocol, TypeVar

import trio

from ...prepare.spec import JobSpec
from ...protocol.errors import LocalError
from ...scheduler.buyer.draft import RunCancelled, request_draft
from ...scheduler.buyer.request import JobRequest, JobUpdate
from ..requester.cancelling import store_cancellation, store_cancellation_of
from ..requester.client import Client
from ..requester.estimate import Estimate
from ..requester.finishing import finish
from ..requester.result import Result
from ..requester.session import JobSession
from .plan import RunPlan

T = TypeVar("T")
OnUpdate = Callable[[JobUpdate], Awaitable[None]]


class Host(Protocol):
    """Does the driver's waiting: for the network, for a capture, and for computations on this machine."""

    @property
    def folder(self) -> Path | None:
        """The folder of the buyer's identity, if it is known."""

    async def capture(self, spec: JobSpec) -> RunPlan:
        """Read the model and data of a specification, and capture its training step."""

    async def prepare(self, function: Callable[[], T]) -> T:
        """Call a blocking function whose result is not needed if the run is cancelled."""

    def stop_preparing(self) -> None:
        """Make a running `capture`, `prepare` or wait for a provider raise RunCancelled."""

    async def compute(self, function: Callable[[], T]) -> T:
        """Call a blocking function, and wait for it even if the run is cancelled."""

    async def estimate(self, request: JobRequest) -> Estimate: ...

    async def submit(self, request: JobRequest) -> str: ...

    async def watch(self, job: str, after: int, on_update: OnUpdate) -> None:
        """Pass a job's events, except for the first `after`, to `on_update` until the job ends."""

    def store_cancellations(self, jobs: Sequence[str]) -> None:
        """Store that these jobs are cancelled, if that is possible. `cancel` reports it if it is not."""

    async def cancel(self, job: str) -> None: ...

    async def result(self, job: str, *, pin: bool = False) -> Result: ...


@dataclass(slots=True)
class SessionHost:
    """Hosts one run in the trio loop of a `JobSession`, which it never blocks."""

    session: JobSession
    place: Callable[[JobRequest], Awaitable[str]] | None = None
    """Submits a job in place of `session.submit`, for example to charge it to a budget."""
    capture_spec: Callable[[Any], Awaitable[RunPlan]] | None = None
    adapter: str = ""
    """An encoded `AdapterPlan` that replaces the job's own."""
    _preparation: trio.CancelScope = field(default_factory=trio.CancelScope)

    @property
    def folder(self) -> Path:
        return self.session.folder

    async def capture(self, spec: JobSpec) -> RunPlan:
        assert self.capture_spec is not None, "a host needs capture_spec to start a specification"
        with trio.CancelScope() as self._preparation:
            return await self.capture_spec(spec)
        raise RunCancelled

    async def prepare(self, function: Callable[[], T]) -> T:
        with trio.CancelScope() as self._preparation:
            return await trio.to_thread.run_sync(function, abandon_on_cancel=True)  # type: ignore[call-arg]
        raise RunCancelled

    def stop_preparing(self) -> None:
        self._preparation.cancel()

    async def compute(self, function: Callable[[], T]) -> T:
        return await trio.to_thread.run_sync(function)

    async def estimate(self, request: JobRequest) -> Estimate:
        return await self.session.estimate(request)

    async def submit(self, request: JobRequest) -> str:
        with request_draft(self.session.service.party, request) as draft:
            with trio.CancelScope() as self._preparation:
                async with draft.unless_cancelled():
                    request = await self.session.wait_for_provider(request)
            if self._preparation.cancelled_caught:
                raise RunCancelled
            return await (self.place or self.session.submit)(request)

    async def watch(self, job: str, after: int, on_update: OnUpdate) -> None:
        cursor, events = await self.session.events(job, after)
        while events:
            for event in events:
                await on_update(event)
            cursor, events = await self.session.events(job, cursor)

    def store_cancellations(self, jobs: Sequence[str]) -> None:
        party = self.session.service.party
        for job in jobs:
            with suppress(LocalError):
                store_cancellation(self.folder, party.journal, party.programs, self.session.job_index.find(job))

    async def cancel(self, job: str) -> None:
        await self.session.cancel(job)

    async def result(self, job: str, *, pin: bool = False) -> Result:
        return await self.session.result(job, adapter=self.adapter, pin=pin)


@dataclass(frozen=True, slots=True)
class ClientHost:
    """Hosts one run in the calling thread. It uses only the public methods of `Client`, which a program may wrap."""

    client: Client
    capture_spec: Callable[[Any], RunPlan] | None = None

    @property
    def folder(self) -> Path | None:
        return self.client.account.folder if hasattr(self.client, "account") else None

    async def capture(self, spec: JobSpec) -> RunPlan:
        assert self.capture_spec is not None, "a host needs capture_spec to start a specification"
        return self.capture_spec(spec)

    async def prepare(self, function: Callable[[], T]) -> T:
        return function()

    def stop_preparing(self) -> None:
        """Do nothing, because only Ctrl-C can interrupt the calling thread."""

    async def compute(self, function: Callable[[], T]) -> T:
        return function()

    async def estimate(self, request: JobRequest) -> Estimate:
        return self.client.estimate(request)

    async def submit(self, request: JobRequest) -> str:
        return self.client.submit(request, wait=False)

    async def watch(self, job: str, after: int, on_update: OnUpdate) -> None:
        for event in self.client.watch(job, after=after) if after else self.client.watch(job):
            await on_update(event)

    def store_cancellations(self, jobs: Sequence[str]) -> None:
        for job in jobs if isinstance(self.client, Client) else ():
            with suppress(LocalError):
                store_cancellation_of(self.client.account.folder, job)

    async def cancel(self, job: str) -> None:
        self.client.cancel(job)

    async def result(self, job: str, *, pin: bool = False) -> Result:
        return finish(self.client.result(job), pin=pin)


def run_blocking(call: Coroutine[Any, Any, T]) -> T:
    """Run a call of a driver that has a `ClientHost`. It needs no event loop, so it also works inside a notebook's."""
    try:
        call.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    except RuntimeError as error:
        if isinstance(error.__cause__, StopIteration):  # a coroutine wraps the StopIteration of a user's callback
            raise error.__cause__ from None
        raise
    call.close()
    raise TypeError("a blocking run cannot wait for an event loop")
