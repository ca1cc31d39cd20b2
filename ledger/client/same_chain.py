"""Stops a process when its chain is reset, because its stake and signatures are invalid on the new chain."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio

from ...protocol.errors import ChainReset, TransientError
from ..limits import GENESIS_MISMATCHES_MAX, GENESIS_READ_S, GENESIS_STEADY_READ_S, GENESIS_STEADY_READS
from .ledger import LedgerClient


@asynccontextmanager
async def on_one_chain(ledger: LedgerClient) -> AsyncIterator[bytes]:
    """Yield the genesis hash, and raise ChainReset if several consecutive checks return a different one.

    A chain that does not answer is not treated as reset. One that keeps answering is checked less often.
    """
    genesis = (await ledger.config()).genesis

    async def watch() -> None:
        matches = 0
        mismatches = 0
        while mismatches < GENESIS_MISMATCHES_MAX:
            await trio.sleep(GENESIS_READ_S if matches < GENESIS_STEADY_READS else GENESIS_STEADY_READ_S)
            try:
                mismatches = mismatches + 1 if await ledger.genesis() != genesis else 0
                matches = 0 if mismatches else matches + 1
            except TransientError:
                matches = 0
        raise ChainReset

    async with trio.open_nursery() as nursery:
        nursery.start_soon(watch)
        yield genesis
        nursery.cancel_scope.cancel()
