"""A `JobSession` for an identity that cannot join its network. It reads the journal and the stored results.

A buyer's services cannot be built without the chain's configuration. The classes here have only the parts that lie on
this machine, and any use of another part raises `Offline`.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager, closing
from typing import NoReturn, cast

from ...ledger.identity_journal import open_buyer_journal
from ...protocol.errors import TransientError
from ...scheduler.buyer.service import BuyerService
from ...scheduler.wire.supervision import plain_nursery
from ..account import Account
from ..programs import ProgramFiles
from ..world import SystemClock
from .session import JobSession
from .summary import JobSummary


class Offline(TransientError):
    """An operation needs the network, which this process has not joined."""


class _LocalParts:
    """The parts of a service that work without a network."""

    def __init__(self, message: str, **parts: object) -> None:
        self._message = message
        vars(self).update(parts)

    def __getattr__(self, name: str) -> NoReturn:
        raise AttributeError(name) if name.startswith("__") else Offline(self._message)


class OfflineSession(JobSession):
    """Reports jobs as the journal last recorded them, and follows none. `message` says why it is offline."""

    message = ""

    async def _wait_for_costs(self) -> None:
        pass

    async def _current_summaries(self, numbers: Iterable[int]) -> dict[int, JobSummary]:
        return {number: summary for number in numbers if (summary := await self._summary(number)) is not None}

    def _follow(self, *_: object, **__: object) -> NoReturn:
        raise Offline(self.message)


@asynccontextmanager
async def open_offline_session(account: Account, reason: str) -> AsyncIterator[OfflineSession]:
    """Open the stored jobs of `account`. `reason` says why its network cannot be joined."""
    key, folder = account.profile.identity()
    message = f"the studio is offline: {reason}"
    with closing(open_buyer_journal(folder / "journal")) as journal, ProgramFiles(folder).joined() as programs:
        wire = _LocalParts(message, clock=SystemClock())
        party = _LocalParts(message, journal=journal, programs=programs, wire=wire, me=key.node_id)
        service = _LocalParts(message, party=party, runs=[])
        async with plain_nursery() as nursery:
            session = OfflineSession(cast(BuyerService, service), nursery, folder)
            session.message = message
            yield session
            nursery.cancel_scope.cancel()
