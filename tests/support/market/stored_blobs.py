"""Looks at what the machines of a `DealWorld` still store after a job."""

import trio

from cyxnode.p2p.store.store import BlobStore
from cyxnode.protocol.envelope.cid import cid_of
from support.market.deal_world import DISK_BYTES, VirtualClock, sample_order

ROWS = b"private rows"
HOUR_MS = 3_600_000
DAY_MS = 24 * HOUR_MS


async def finished_deal(world, *, follow=False):
    deal = await world.start(sample_order(train=ROWS), follow=follow)
    await deal.closed()
    await trio.sleep(5)
    return deal


def holds(machine, content):
    machine.store.room()  # A running node calls this for each of its heartbeats.
    return any(name.startswith(cid_of(content)) for name in machine.store._storage.lengths())


async def reboot(world, name):
    machine = world[name]
    if machine.scope is not None:
        world.kill(name)
    machine.store = BlobStore(machine.store._storage, DISK_BYTES, VirtualClock())
    await world.restart(name)
    machine.store.room()
    await trio.sleep(1)
