"""Stops a process when its chain is reset, because its stake and signatures are invalid on the new chain."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio

from ...protocol.errors import ChainReset, TransientError
from ..limits import GENESIS_MISMATCHES_MAX, GENESIS_READ_S, GENESIS_STEADY_READ_S
from .ledger import LedgerClient


@asynccontextmanager
async def on_one_chain(ledger: LedgerClient) -> AsyncIterator[bytes]:
    """Yield the genesis hash, and raise ChainReset if several consecutive checks return a different one.

    A chain that does not answer is not treated as reset. One that keeps answering is checked less often.
    """
    genesis = (await ledger.config()).genesis

    async def watch() -> None:
        steady_s = 0.0
        mismatches = 0
        while mismatches < GENESIS_MISMATCHES_MAX:
            interval_s = max(GENESIS_READ_S, min(GENESIS_STEADY_READ_S, steady_s / 2))
            await trio.sleep(interval_s)
            try:
                mismatches = mismatches + 1 if await ledger.genesis() != genesis else 0
                steady_s = 0.0 if mismatches else steady_s + interval_s
            except TransientError:
                steady_s = 0.0
        raise ChainReset

    async with trio.open_nursery() as nursery:
        nursery.start_soon(watch)
        yield genesis
        nursery.cancel_scope.cancel()
