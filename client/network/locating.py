"""Finding a private chain that has moved while no program of the home was running.

The RPC client starts a search when the chain does not answer its first request, so every command follows the network.
Commands load this module at their start, so it imports little until then.
"""

from __future__ import annotations

import math
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

from ...ledger.client.locators import set_locator
from ...ledger.client.replacement import expect_genesis
from ...protocol.errors import LocalError
from ...protocol.units import NodeId, parse_id

PEERS_ASKED_MAX = 32
SEARCH_PAUSE_S = 30.0  # minimum time between searches, for example in a dashboard whose chain is down

Peers = Mapping[NodeId, Sequence[str]]


def follow_moves(home: Path, rpc: str, members: Peers | None = None) -> None:
    """Have this process search for the private chain at `rpc`, which `home` has joined, if it does not answer.
    `members` are asked too, at these addresses. The process also notices if another chain answers there."""
    set_locator(rpc, NetworkLocator(home, members or {}).recover)
    expect_genesis(rpc, partial(_joined_genesis, home))


def _joined_genesis(home: Path, rpc: str) -> bytes:
    from .membership import is_url_of, joined_invite

    with suppress(LocalError):  # The commands that need the invite report a damaged one.
        if (invite := joined_invite(home)) is not None and is_url_of(home, invite, rpc):
            return parse_id(invite.genesis, field="genesis")
    return b""


class NetworkLocator:
    """Asks the bootstrap node, and the peers that any identity of the home has met, for the newest address record."""

    def __init__(self, home: Path, members: Peers) -> None:
        self._home = home
        self._members = members
        self._ended_s = -math.inf

    async def recover(self, rpc: str, is_refused: bool) -> None:
        """Search for a silent chain. If it refuses the token, enrol instead: the home may only have an invite's."""
        from ...ledger.client.routes import redirect
        from .enrolment import enrol
        from .membership import current_rpc, joined_invite

        if not is_refused:
            await self.search(rpc)
        elif time.monotonic() >= self._ended_s + SEARCH_PAUSE_S and (invite := joined_invite(self._home)) is not None:
            try:
                await enrol(self._home, invite)
            finally:
                self._ended_s = time.monotonic()
            redirect(rpc, current_rpc(self._home, rpc))

    async def search(self, rpc: str) -> None:
        """Fetch the newest address record under a throwaway key, store it in the home, and redirect `rpc`."""
        if time.monotonic() < self._ended_s + SEARCH_PAUSE_S:
            return
        import trio

        from ...ledger.client.routes import current_url
        from ...protocol.envelope.identity import KeyPair
        from .following import AddressFollower
        from .membership import OWN_ADDRESSES_FILE, joined_invite, stored_record

        old_url = current_url(rpc)
        invite = joined_invite(self._home)
        if invite is None or stored_record(self._home, invite, OWN_ADDRESSES_FILE) is not None:
            return  # the home has left the network, or runs it
        follower = AddressFollower.of(self._home, rpc, parse_id(invite.program, field="program"))
        if follower is None or not follower.can_move or current_url(rpc) != old_url:
            return  # the URL is the user's choice, or another process has stored the new one
        from ...p2p.transport import Libp2pTransport
        from .admission import gate_of

        try:
            peers = await trio.to_thread.run_sync(self._peers)
            key = KeyPair.generate()
            gate = gate_of(self._home, key.node_id, parse_id(invite.program, field="program"), temporary=True)
            async with Libp2pTransport(key, gate=gate).run() as transport:
                for node, addresses in peers.items():
                    transport.learn(node, addresses)
                await follower.recover(transport, peers)
        finally:
            self._ended_s = time.monotonic()

    def _peers(self) -> Peers:
        return dict(list({**known_addresses(self._home), **self._members}.items())[:PEERS_ASKED_MAX])


def known_addresses(home: Path) -> Peers:
    """Return the peers that any identity of the home has met, most recently seen first."""
    from ...ledger.identity_journal import read_journal
    from ...ledger.journal import MemoryJournal
    from ...scheduler.peers.known import PREFIX, KnownPeer, KnownPeers
    from ..world import SystemClock

    known_peers: list[KnownPeer] = []
    for folder in home.glob("*/journal"):
        copy = MemoryJournal()  # KnownPeers deletes what is out of date
        # An identity's own commands report a damaged journal.
        with suppress(LocalError), read_journal(folder) as journal:
            for key, value in journal.items(PREFIX):
                copy.put(key, value)
        known_peers += KnownPeers(copy, SystemClock()).latest()
    peers: dict[NodeId, Sequence[str]] = {}
    for peer in sorted(known_peers, key=lambda known_peer: -known_peer.seen_at_ms):
        peers.setdefault(NodeId(peer.node), peer.addresses)
    return peers
