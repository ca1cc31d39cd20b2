"""The network for programs: the same calls for ordinary code and, with `await`, for asyncio and trio.

Nothing needs an address: see `find_account`. A client joins the network with its first call. Clients of one identity
share a connection, which closes with the last of them or with the program.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator
from os import PathLike
from typing import TYPE_CHECKING, Concatenate, ParamSpec, TypeVar

import trio

from ...scheduler.deal.office import NO_JOB
from ...scheduler.job.wish import News, Stage, Wish
from ...scheduler.wire.supervision import supervised
from ..account import find_account
from ..limits import JOBS_LISTED_MAX
from ..loop import Kept, call, call_async, share
from .desk import Balance, Desk, open_desk
from .orders import limited, wish_for
from .result import Result
from .summary import JobSummary

if TYPE_CHECKING:
    from .orders import Orderable

P = ParamSpec("P")
T = TypeVar("T")


async def _submit_and_bind(desk: Desk, wish: Wish) -> str:
    name = await desk.submit(wish)
    try:
        heard, news = await desk.news(name, 0)
        while news and not any(isinstance(one, Stage) and one.name == "started" for one in news):
            heard, news = await desk.news(name, heard)
    except trio.Cancelled:  # the caller never learns its id
        desk.nursery.start_soon(supervised, NO_JOB, desk.cancel, name)
        raise
    return name


class Joining:
    """An identity on its network, and its desk there once that is needed. `home` is the folder of identities, `name`
    one of them, `rpc` the chain's URL, `bootstrap` addresses of living nodes; `faucet` asks a local chain for money."""

    def __init__(
        self,
        *,
        home: str | PathLike[str] | None = None,
        name: str | None = None,
        rpc: str | None = None,
        program: str | None = None,
        bootstrap: Iterable[str] = (),
        faucet: bool | None = None,
    ) -> None:
        self.account = find_account(home=home, name=name, rpc=rpc, program=program, bootstrap=bootstrap, faucet=faucet)
        self._desk: Kept[Desk] | None = None

    async def _join(self) -> Desk:
        if self._desk is None or self._desk.ended.is_set():
            self._desk = await share(self.account.folder.absolute(), lambda: open_desk(self.account))
        return self._desk.value

    async def _leave(self) -> None:
        desk, self._desk = self._desk, None
        if desk is not None:
            await desk.close()


class Client(Joining):
    """A buyer on the network, for ordinary code and notebooks."""

    def __enter__(self) -> Client:
        call(self._join)
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Leave the network. Jobs that have not ended are left to themselves: `result` takes them up again."""
        call(self._leave)

    def submit(
        self,
        order: Orderable,
        *,
        budget: str | float | None = None,
        max_cost: str | float | None = None,
        wait: bool = True,
    ) -> str:
        """Place an order: a `Job`, or the path of a job file. `budget` bounds the prices of all its contracts, and
        `max_cost` all that it can cost, in CYX. Raises LocalError when it cannot be announced.

        Returns the job's id once a worker is bound on the chain, or the job has ended without one. From then on the
        program may exit: the job runs to its end, and `result` fetches it later. With `wait=False` it returns as soon
        as the job is announced, and the program has to stay until a worker has its data.
        """
        return self._at(_submit_and_bind if wait else Desk.submit, limited(wish_for(order, budget), max_cost))

    def list(self, limit: int = JOBS_LISTED_MAX) -> tuple[JobSummary, ...]:
        """The jobs of this identity, newest first."""
        return self._at(Desk.summaries, limit)

    def watch(self, job: str, *, after: int = 0) -> Iterator[News]:
        """What happens with a job, from its beginning in this process to its end: stages, and metrics as it works. The
        first `after` news are left out."""
        heard, news = self._at(Desk.news, job, after)
        while news:
            yield from news
            heard, news = self._at(Desk.news, job, heard)

    def cancel(self, job: str) -> None:
        """Buy no more of it. What is done already is claimed and paid, and `result` brings it."""
        self._at(Desk.cancel, job)

    def result(self, job: str) -> Result:
        """Wait for a job's end, also for one that an earlier life of the program has left."""
        return self._at(Desk.result, job)

    def balance(self) -> Balance:
        """What there is to spend."""
        return self._at(Desk.balance)

    def _at(self, work: Callable[Concatenate[Desk, P], Awaitable[T]], *args: P.args, **options: P.kwargs) -> T:
        async def there() -> T:
            return await work(await self._join(), *args, **options)

        return call(there)


class AsyncClient(Joining):
    """The same as `Client` in coroutines, under asyncio as under trio."""

    async def __aenter__(self) -> AsyncClient:
        await call_async(self._join)
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """See `Client.close`."""
        await call_async(self._leave)

    async def submit(
        self,
        order: Orderable,
        *,
        budget: str | float | None = None,
        max_cost: str | float | None = None,
        wait: bool = True,
    ) -> str:
        """See `Client.submit`. The loop stands still while a job is captured."""
        return await self._at(_submit_and_bind if wait else Desk.submit, limited(wish_for(order, budget), max_cost))

    async def list(self, limit: int = JOBS_LISTED_MAX) -> tuple[JobSummary, ...]:
        """See `Client.list`."""
        return await self._at(Desk.summaries, limit)

    async def watch(self, job: str, *, after: int = 0) -> AsyncIterator[News]:
        """See `Client.watch`."""
        heard, news = await self._at(Desk.news, job, after)
        while news:
            for one in news:
                yield one
            heard, news = await self._at(Desk.news, job, heard)

    async def cancel(self, job: str) -> None:
        """See `Client.cancel`."""
        await self._at(Desk.cancel, job)

    async def result(self, job: str) -> Result:
        """See `Client.result`."""
        return await self._at(Desk.result, job)

    async def balance(self) -> Balance:
        """See `Client.balance`."""
        return await self._at(Desk.balance)

    async def _at(self, work: Callable[Concatenate[Desk, P], Awaitable[T]], *args: P.args, **options: P.kwargs) -> T:
        async def there() -> T:
            return await work(await self._join(), *args, **options)

        return await call_async(there)
