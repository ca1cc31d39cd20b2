"""A process belongs to the chain that it found at its start: what it has staked and signed counts on no other one."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

import trio

from ...protocol.errors import ChainReset, TransientError
from ..limits import GENESIS_LOOKS, GENESIS_READ_S
from .ledger import LedgerClient


@asynccontextmanager
async def on_one_chain(ledger: LedgerClient) -> AsyncIterator[bytes]:
    """Yields the genesis. Raises ChainReset as soon as another chain has answered GENESIS_LOOKS times in a row; one
    that does not answer is waited for."""
    genesis = (await ledger.config()).genesis

    async def watch() -> None:
        others = 0
        while others < GENESIS_LOOKS:
            await trio.sleep(GENESIS_READ_S)
            with suppress(TransientError):
                others = others + 1 if await ledger.genesis() != genesis else 0
        raise ChainReset

    async with trio.open_nursery() as nursery:
        nursery.start_soon(watch)
        yield genesis
        nursery.cancel_scope.cancel()
