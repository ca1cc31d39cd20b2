"""Connects a command to the network, so that it can ask a job's worker."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import TYPE_CHECKING

from ...client.account import Account
from ...protocol.errors import ChainUnreachable, RpcRefused

if TYPE_CHECKING:
    from ...scheduler.wire.wire import Wire


@asynccontextmanager
async def open_wire(account: Account) -> AsyncIterator[Wire]:
    """Join the network, or while a group's chain is off, connect to its members without it."""
    from ...client.network.outage import joined_policy, open_without_chain
    from ...client.requester.session import open_session

    profile = account.profile
    async with AsyncExitStack() as stack:
        try:
            wire = (await stack.enter_async_context(open_session(account))).service.party.wire
        except ChainUnreachable as error:
            if isinstance(error, RpcRefused) or not joined_policy(profile.home, profile.rpc).is_group:
                raise
            wire = (await stack.enter_async_context(open_without_chain(profile.home))).wire
        yield wire
