"""Checks whether the DHT can be joined, how many peers it has, and how long a lookup takes."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass

import structlog
import trio

from ...common.commands import cyxnode_command
from ...p2p.transport import Libp2pTransport
from ...protocol.envelope.identity import KeyPair
from ...protocol.errors import CyxError
from .checkup import CheckResult, success, warning
from .limits import LOOKUP_SLOW_S

log = structlog.get_logger()
_DIAL_TIMEOUT_S = 8.0


@dataclass(frozen=True, slots=True)
class DhtCheck:
    """Joins the DHT through the bootstrap addresses, as a client with a temporary key."""

    open_transport: Callable[[KeyPair], AbstractAsyncContextManager[Libp2pTransport]]
    genesis: Callable[[], AbstractAsyncContextManager[bytes]]
    addresses: Callable[[], tuple[str, ...]]

    async def dht(self) -> Sequence[CheckResult]:
        """Look up a random key and report on the lookup."""
        from ...p2p.discovery.dht import Dht
        from ...p2p.discovery.raw_streams import RawStreams

        addresses = self.addresses()
        temporary_key = KeyPair.generate()
        if not addresses:
            return [
                warning(
                    "no peer is known through which to join the DHT",
                    f"give --bootstrap ADDRESS, or on a LAN: {cyxnode_command('run')} --mdns",
                )
            ]
        async with self.genesis() as genesis, self.open_transport(temporary_key) as transport:
            dht = Dht(RawStreams(transport), genesis)
            async with trio.open_nursery() as nursery:
                for address in addresses:
                    nursery.start_soon(_try_connect, transport, address)
            with trio.move_on_after(_DIAL_TIMEOUT_S):
                while transport.connected() and not dht.table.size():
                    await dht.meet()
                    await trio.sleep(0.05)
            if not dht.table.size():
                fix = "see the peers check; a bootstrap node of this version serves the DHT of its network"
                return [warning("no reachable peer serves the DHT of this network", fix)]
            outcome = await dht.find_closest(temporary_key.node_id)
        return [assess_lookup(dht.table.size(), len(outcome.lookup.closest()), outcome.lookup.asked, outcome.took_s)]


def assess_lookup(table_size: int, responses: int, queries: int, duration_s: float) -> CheckResult:
    """Turn the statistics of one lookup into a check result."""
    lookup = f"a lookup queried {queries}, {responses} answered, in {duration_s * 1000:.0f} ms"
    text = f"{table_size} peers in the routing table; {lookup}"
    if not responses:
        return warning(text, "no peer answered: check that this machine can make outbound connections")
    if duration_s > LOOKUP_SLOW_S:
        return warning(text, "nearby peers are slow or offline; try again in a few minutes")
    return success(text)


async def _try_connect(transport: Libp2pTransport, address: str) -> None:
    with trio.move_on_after(_DIAL_TIMEOUT_S):
        try:
            await transport.connect(address)
        except CyxError as error:
            log.debug("not reached", address=address, cause=str(error))  # The `peers` check reports this to the user.
