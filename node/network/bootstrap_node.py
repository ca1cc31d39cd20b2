"""Assembles a bootstrap node from its transport, relay, discovery and metrics."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, closing
from pathlib import Path

from ...bootstrap.discovery import DiscoveryModes, open_discovery
from ...bootstrap.server import open_bootstrap
from ...client.profile import program_id
from ...client.world import SystemClock, SystemRandomness
from ...ledger.client.http import open_http_rpc
from ...ledger.client.ledger import LedgerClient
from ...ledger.client.policy import SendPolicy
from ...ledger.client.same_chain import on_one_chain
from ...ledger.identity_journal import open_node_journal
from ...p2p.admission.bans import Bans
from ...p2p.members.gate import MemberGate
from ...p2p.transport import Libp2pTransport
from ...protocol.envelope.identity import KeyPair
from ...protocol.ports.machine import Journal
from ...scheduler.peers.service import PresenceService
from ...scheduler.wire.supervision import plain_nursery
from ..config import PeerConfig
from ..lan import wants_lan
from ..metrics import Gauges
from ..metrics_server import open_metrics


@asynccontextmanager
async def open_bootstrap_node(
    options: PeerConfig,
    policy: SendPolicy,
    key_pair: KeyPair,
    folder: Path,
    peers: tuple[str, ...],
    background_task: Callable[[PresenceService, Journal], Awaitable[None]] | None = None,
    gate: MemberGate | None = None,
) -> AsyncIterator[tuple[tuple[str, ...], str]]:
    """Run a bootstrap node with a relay, and yield its addresses and the URL of its metrics.

    `background_task`, if given, runs for as long as the node does.
    """
    profile = options.profile
    host, port = options.listen
    with closing(open_node_journal(folder / "journal")) as journal:
        transport = Libp2pTransport(
            key_pair, host=host, port=port, deny_list=options.deny_list, bans=Bans(journal), relay=True, gate=gate
        )
        async with (
            open_http_rpc(profile.rpc, policy) as rpc,
            on_one_chain(LedgerClient(rpc, key_pair, program_id(profile.program))) as genesis,
            transport.run(),
            open_bootstrap(
                key_pair, transport, genesis, SystemClock(), SystemRandomness(), peers, transport.members
            ) as presence,
            open_discovery(
                transport, presence, DiscoveryModes(relays=True, lan=lambda: wants_lan(host, options.mdns))
            ) as discovery,
            open_metrics(options.metrics, Gauges(transport, presence, discovery=discovery)) as url,
            plain_nursery() as nursery,
        ):
            if background_task is not None:
                nursery.start_soon(background_task, presence, journal)
            yield transport.addresses(), url
            await transport.drain()
            nursery.cancel_scope.cancel()
