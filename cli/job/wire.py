"""Connects a command to the network, so that it can ask a job's worker."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import TYPE_CHECKING

from ...client.account import Account
from ...protocol.errors import ChainUnreachable

if TYPE_CHECKING:
    from ...scheduler.wire.wire import Wire


@asynccontextmanager
async def open_wire(account: Account) -> AsyncIterator[Wire]:
    """Join the network, or while a group's chain is off, connect to its members without it."""
    from ...client.network.outage import chain_fallback
    from ...client.requester.session import open_session

    profile = account.profile
    async with AsyncExitStack() as stack:
        try:
            wire = (await stack.enter_async_context(open_session(account))).service.party.wire
        except ChainUnreachable as error:
            if (fallback := chain_fallback(profile.home, profile.rpc, error)) is None:
                raise
            wire = (await stack.enter_async_context(fallback.connect())).wire
        yield wire
