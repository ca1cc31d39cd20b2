"""Advertises relays in the DHT, and finds them for a node whose own bootstrap nodes are full or gone.

A relay forwards encrypted bytes, so it need not be trusted. The transport makes the reservation once it is connected.
"""

from __future__ import annotations

from contextlib import suppress
from random import SystemRandom
from typing import TYPE_CHECKING

import trio

from ..p2p.discovery.names import relay_key
from ..p2p.limits.discovery import DISCOVERY_TICK_S, FOUND_PEERS_MAX, PROVIDE_INTERVAL_S
from ..p2p.limits.reach import RELAYS_TRIED_MAX, RELAYS_WANTED
from ..p2p.transport import Libp2pTransport
from ..protocol.errors import CyxError
from ..protocol.units import NodeId

if TYPE_CHECKING:
    from ..p2p.discovery.dht import Dht

SEARCH_DELAY_S = 2.0  # the time in which the configured relays usually grant a reservation
SEARCH_INTERVAL_MAX_S = 300.0


async def advertise_relay(dht: Dht, genesis: bytes) -> None:
    """Publish this relay until cancelled. The first intervals are short, since a new network grows quickly."""
    interval_s = DISCOVERY_TICK_S
    while True:
        await trio.sleep(interval_s)
        if await dht.provide(relay_key(genesis)):
            interval_s = min(2 * interval_s, PROVIDE_INTERVAL_S)


async def find_relays(transport: Libp2pTransport, dht: Dht, genesis: bytes) -> None:
    """Connect to randomly chosen relays whenever this node lacks one, until cancelled."""

    async def dial(relay: NodeId) -> None:
        with suppress(CyxError):
            await transport.dial(relay)

    interval_s = SEARCH_DELAY_S
    while True:
        await trio.sleep(interval_s)
        if not transport.lacks_relay:
            interval_s = SEARCH_DELAY_S
            await transport.reach_changed.wait()
            continue
        # A buyer waits for the first search, which therefore ends early. Later ones do not rely on one peer's answer.
        enough = RELAYS_WANTED if interval_s == SEARCH_DELAY_S else FOUND_PEERS_MAX
        relays = (await dht.find_providers(relay_key(genesis), enough)).providers
        async with trio.open_nursery() as nursery:
            for relay in SystemRandom().sample(sorted(relays), min(len(relays), RELAYS_TRIED_MAX)):
                transport.learn(relay, relays[relay])
                nursery.start_soon(dial, relay)
        interval_s = min(2 * interval_s, SEARCH_INTERVAL_MAX_S)
