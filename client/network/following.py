"""Following a network whose addresses change.

There is one exchange: a peer sends its address record, gets the other's, and both keep the newer. It happens once with
each connected peer, again after a change, and with the network's bootstrap node at every round. That is left out on an
open network on a cluster, and done seldom by a provider that is connected to that node, which sends it each change. A
request costs its receiver at most one signature check.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING

import structlog
import trio

from ...ledger.client.routes import current_url, redirect, token_of
from ...p2p.addresses import parse_address
from ...protocol.errors import CyxError, LocalError, RemoteError
from ...protocol.ports.transport import Transport
from ...protocol.units import NodeId
from .address_record import AddressRecord, open_record, signer_of
from .invite import Invite, parse_invite, read_invite_bytes
from .membership import (
    JOINED_INVITE_FILE,
    current_view,
    invite_for,
    is_url_of,
    joined_invite,
    save_settings,
    stored_record,
)
from .open_settings import serve_settings
from .peer_file import store_providers, stored_peers

if TYPE_CHECKING:
    from ...scheduler.peers.service import PresenceService

ADDRESSES_PROTOCOL = "/cyx/1/addresses"
ROUND_S = 20.0
NOTIFIED_ROUNDS = 15  # A provider that the bootstrap node notifies asks only once in this many rounds.
ROUND_MIN_S = 1.0
ASK_TIMEOUT_S = 10.0
log = structlog.get_logger()


class RecordExchange:
    """Holds the newest address record of one network. `changed` is set, and replaced, when a newer one comes."""

    def __init__(self, genesis: str, signer: NodeId, record: AddressRecord | None = None) -> None:
        self._genesis = genesis
        self._signer = signer
        self.record = record
        self.changed = trio.Event()
        self.informed_peers: set[NodeId] = set()
        """Connected peers that have been offered the present record."""

    def keep(self, record: AddressRecord | None) -> None:
        """Take a verified record, if it is newer."""
        if record is not None and (self.record is None or record.sequence > self.record.sequence):
            self.record = record
            self.informed_peers = set()
            self.changed.set()
            self.changed = trio.Event()

    def start_over(self, signer: NodeId) -> None:
        """Discard the record, because a new invite names another bootstrap node as `signer`."""
        self._signer = signer
        self.record = None
        self.informed_peers = set()

    async def answer(self, peer: NodeId, payload: bytes) -> bytes:
        """Handle a request on ADDRESSES_PROTOCOL: accept the peer's record if it is newer, and return the newest."""
        self._receive(payload)
        return self._raw()

    async def ask(self, transport: Transport, peers: Iterable[NodeId]) -> set[NodeId]:
        """Exchange records with `peers`, which are dialled if need be. Returns those that answered."""
        responders: set[NodeId] = set()

        async def ask_peer(peer: NodeId, informed_peers: set[NodeId]) -> None:
            with suppress(CyxError), trio.move_on_after(ASK_TIMEOUT_S):
                self._receive(await transport.request(peer, ADDRESSES_PROTOCOL, self._raw(), timeout_s=ASK_TIMEOUT_S))
                informed_peers.add(peer)
                responders.add(peer)

        self.informed_peers &= transport.connected()
        async with trio.open_nursery() as nursery:
            for peer in peers:
                nursery.start_soon(ask_peer, peer, self.informed_peers)
        return responders

    def _raw(self) -> bytes:
        return b"-" if self.record is None else self.record.raw  # an empty frame is a keep-alive

    def _receive(self, raw: bytes) -> None:
        if raw != self._raw():
            with suppress(RemoteError):  # such as the record of another network on the same cluster
                self.keep(open_record(raw, self._genesis, self._signer))


class AddressFollower:
    """Keeps one process, and its home, at the joined network's current addresses and newest invite."""

    def __init__(self, home: Path, invite: Invite, rpc: str) -> None:
        self._home = home
        self._invite = invite
        self._rpc = rpc
        self._is_joined = False  # whether the home is still in this network
        self._open_invite = b""  # the signed invite, if anybody may have it
        self._bootstrap = tuple(dict.fromkeys(invite.bootstrap + current_view(home, invite).bootstrap))
        self.view = invite
        """The invite at the addresses that are in use."""
        self.exchange = RecordExchange(invite.genesis, signer_of(invite))

    @classmethod
    def of(cls, home: Path, rpc: str, program: bytes) -> AddressFollower | None:
        """Return a follower, or None unless `home` has joined the network of `program`.

        An `rpc` URL that the user chose is never redirected.
        """
        if (invite := invite_for(home, program)) is None:
            return None
        follower = cls(home, invite, rpc if is_url_of(home, invite, current_url(rpc)) else "")
        follower.refresh()
        return follower

    @property
    def can_move(self) -> bool:
        """Whether the process uses a private chain at the addresses that its operator publishes."""
        return bool(token_of(self._rpc))

    def refresh(self) -> None:
        """Synchronise the invite and record with the home's files, and redirect RPC clients to the current URL."""
        try:
            invite = joined_invite(self._home)
            self._is_joined = invite is not None and invite.fingerprint == self._invite.fingerprint
            if invite is not None and self._is_joined:
                if invite.open and (invite != self._invite or not self._open_invite):
                    self._load_open_invite(invite)
                if signer_of(invite) != signer_of(self._invite):
                    self.exchange.start_over(signer_of(invite))
                self._invite = invite
                self.exchange.keep(stored_record(self._home, invite))
                save_settings(self._home, invite, self.exchange.record)
        except LocalError as error:
            log.warning("the network's addresses were not stored", cause=str(error))
        self.view = current_view(self._home, self._invite, self.exchange.record)
        if self._rpc:
            redirect(self._rpc, self.view.rpc)

    def _load_open_invite(self, invite: Invite) -> None:
        raw = read_invite_bytes(self._home / JOINED_INVITE_FILE)
        if parse_invite(raw, JOINED_INVITE_FILE) == invite:  # The home may just have switched to a secret one.
            self._open_invite = raw

    async def recover(self, transport: Transport, peers: Iterable[NodeId]) -> bool:
        """Ask `peers` for new addresses when the chain is down at startup. Returns whether the RPC URL changed."""
        old_url = self.view.rpc
        signer = self._learn_signer(transport)

        async def ask(scope: trio.CancelScope) -> None:
            await self.exchange.ask(transport, {signer, *peers})
            scope.cancel()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(ask, nursery.cancel_scope)
            while self.view.rpc == old_url:
                await self.exchange.changed.wait()
                self.refresh()
            nursery.cancel_scope.cancel()
        self.refresh()
        return self.view.rpc != old_url

    async def run(self, presence: PresenceService) -> None:
        """Serve the network's addresses and open settings, apply changes, and store peers, until cancelled."""
        presence.wire.transport.serve(ADDRESSES_PROTOCOL, self.exchange.answer)
        if self._invite.open:
            serve_settings(presence, lambda: (self._open_invite, self.exchange.record))
        try:
            await self._follow(presence)
        finally:
            self._share_peers(presence)  # A short command ends before its second round.

    def _share_peers(self, presence: PresenceService) -> None:
        """Store the providers that this process knows, or take those of the home while it knows none."""
        if not presence.connections.pool_peers():
            presence.connections.suggest(stored_peers(self._home, self._invite).provider_addresses())
        elif self._is_joined:
            store_providers(self._home, self._invite, presence)

    async def _follow(self, presence: PresenceService) -> None:
        transport = presence.wire.transport
        for round_number in count():
            changed = self.exchange.changed
            start_s = trio.current_time()
            self.refresh()
            self._share_peers(presence)
            peers = transport.connected() - self.exchange.informed_peers
            signer = self._learn_signer(transport)
            is_notified = presence.offer is not None and signer in transport.connected()
            if (self.can_move or not self._invite.open) and not (is_notified and round_number % NOTIFIED_ROUNDS):
                peers |= {signer}
            async with trio.open_nursery() as nursery:
                if self._move_bootstrap(presence):
                    nursery.start_soon(partial(presence.exchange.join_bootstrap_nodes, every=True))
                nursery.start_soon(self.exchange.ask, transport, peers)
                with trio.move_on_after(ROUND_S):
                    await changed.wait()
                    self.refresh()
            await trio.sleep_until(start_s + ROUND_MIN_S)

    def _learn_signer(self, transport: Transport) -> NodeId:
        signer = signer_of(self._invite)
        transport.learn(signer, [text for text in self.view.bootstrap if parse_address(text).node == signer])
        return signer

    def _move_bootstrap(self, presence: PresenceService) -> bool:
        """Replace the network's former bootstrap addresses; those that the user gave stay. Returns whether it did."""
        old_addresses = self._bootstrap
        self._bootstrap = self.view.bootstrap
        addresses = dict.fromkeys(
            [*self._bootstrap, *(address for address in presence.bootstrap if address not in old_addresses)]
        )
        if old_addresses == self._bootstrap or addresses.keys() == set(presence.bootstrap):
            return False
        presence.bootstrap = tuple(addresses)
        log.warning("following the network to its new addresses", bootstrap=self._bootstrap)
        return True
