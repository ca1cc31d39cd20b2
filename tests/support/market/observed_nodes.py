"""Simulated nodes, each with the observer and the earnings record of a real one."""

from __future__ import annotations

from contextlib import asynccontextmanager
from unittest.mock import patch

import trio

from cyxnode.ledger.server.direct import DirectRpc
from cyxnode.node.status.earnings import EarningsSync
from cyxnode.node.status.node import NodeObserver
from cyxnode.node.status.record import EarningsRecord
from cyxnode.scheduler.wire.supervision import plain_nursery


async def inline(call, *arguments, **_):
    """Replace `to_thread.run_sync` with a direct call, because virtual time would advance while a thread works."""
    await trio.lowlevel.checkpoint()
    return call(*arguments)


@asynccontextmanager
async def observed(world, nodes, home):
    observers = []
    with patch.object(trio.to_thread, "run_sync", inline):
        async with plain_nursery() as nursery:
            for number, node in enumerate(nodes):
                (folder := home / f"node{number}").mkdir(exist_ok=True)
                sync = EarningsSync(EarningsRecord(folder), node.party.ledger, DirectRpc(world.cluster), node.party.me)
                observers.append(NodeObserver(node, sync, folder.name))
                await nursery.start(observers[-1].run)
            yield observers
            nursery.cancel_scope.cancel()
