"""Keeps a running network's address record and invite true to this machine's addresses, and tells its members."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from urllib.parse import urlsplit

import trio
from msgspec.structs import replace

from ...client.network.address_record import NetworkAddresses, read_record, sign_record, with_addresses
from ...client.network.following import ADDRESSES_PROTOCOL, RecordExchange
from ...client.network.invite import Invite, read_invite, sign_invite
from ...client.network.membership import OWN_ADDRESSES_FILE, joined_invite, save_membership
from ...ledger.client.endpoint import PRIVATE_CHAIN_PATH
from ...ledger.client.routes import private_chain_url, with_token
from ...p2p.addresses import parse_address
from ...protocol.envelope.identity import KeyPair
from ...protocol.errors import LocalError
from ...protocol.limits.shared import ADDRESSES_MAX
from ...protocol.ports.machine import Journal
from ...protocol.units import NodeId
from ...scheduler.peers.known import KnownPeers
from ...scheduler.peers.service import PresenceService
from .addresses import LOOPBACK, Address, advertised_addresses, peer_address
from .deploying import warn
from .interfaces import Interface, read_interfaces, usable_addresses
from .state import CURRENT_INVITE, NetworkFolder, NetworkState, local_host, write_private

RECORD_FILE = "signed.addresses"
CHECK_S = 5.0  # between looks at the interfaces, and so between two records
CALL_ROUNDS = 12  # in which members are dialled after a start or a change


class AddressPublisher:
    """`terms` is the network's invite but for its addresses, `signer` the role of the key that signs invites, and `key`
    the bootstrap node's."""

    def __init__(
        self,
        folder: NetworkFolder,
        state: NetworkState,
        terms: Invite,
        signer: str,
        key: KeyPair,
        interfaces: Callable[[], list[Interface]] = read_interfaces,
    ) -> None:
        self._folder = folder
        self._state = state
        self._terms = terms
        self._signer = signer
        self._key = key
        self._interfaces = interfaces
        self._router: Address | None = None
        self.addresses: list[Address] = []
        """What is advertised now. It is empty while this machine has no address."""
        self.invite: Invite | None = None
        """The newest signed one."""
        with suppress(LocalError):
            self.invite = read_invite(folder.path / CURRENT_INVITE)
        record = read_record(folder.path / RECORD_FILE, terms.genesis, key.node_id)
        self.exchange = RecordExchange(terms.genesis, key.node_id, record)

    def set_router_address(self, host: str | None, *, rpc_port: int = 0, peer_port: int = 0) -> None:
        """Advertise the router's public address too, within CHECK_S; None withdraws it. The ports are the external
        ones, by default the same as on this machine."""
        ports = rpc_port or self._state.rpc_port, peer_port or self._state.peer_port
        self._router = None if host is None else Address(host, "internet", *ports)

    def publish(self) -> Invite:
        """Sign and store the record and the invite where they have changed. Returns the invite."""
        state = self._state
        folder = self._folder
        self.addresses = self._look()
        wanted = self._numbered(self.addresses or self._last_addresses())
        own = peer_address(local_host(state.listen), state.peer_port, self._key.node_id)
        own_rpc = "" if state.cluster_rpc else with_token(state.own_rpc, "")
        at_home = replace(wanted, rpc=own_rpc, bootstrap=tuple(dict.fromkeys([own, *wanted.bootstrap])))
        record = sign_record(wanted, state.genesis, self._key)
        write_private(folder.path / RECORD_FILE, record.raw, "home")
        write_private(
            folder.path.parent / OWN_ADDRESSES_FILE, sign_record(at_home, state.genesis, self._key).raw, "home"
        )
        self.exchange.keep(record)
        self.invite = self._write_invite(with_addresses(self._terms, wanted))
        return self.invite

    async def run(self, presence: PresenceService, journal: Journal) -> None:
        """Answer members, and watch the addresses, until cancelled. `journal` keeps the members to dial."""
        transport = presence.wire.transport
        members = KnownPeers(journal, presence.wire.clock)

        async def answer(peer: NodeId, payload: bytes) -> bytes:
            if (offer := presence.alive().get(peer)) is not None:
                members.met(peer, offer.addresses, offer.execution_class)
            return await self.exchange.answer(peer, payload)

        async def call_members() -> None:
            while True:
                changed = self.exchange.changed
                for member in members.latest():
                    transport.learn(NodeId(member.node), member.addresses)
                untold = {*members, *transport.connected()}
                for _ in range(CALL_ROUNDS):
                    untold -= await self.exchange.ask(transport, untold)
                    if not untold or changed.is_set():
                        break
                    await trio.sleep(CHECK_S)
                await changed.wait()

        transport.serve(ADDRESSES_PROTOCOL, answer)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(call_members)
            await self._watch()

    async def _watch(self) -> None:
        """A member may bring a newer record than ours, after a restore from a backup. That one is superseded too."""
        published = self.exchange.record
        failure = ""
        while True:
            await trio.sleep(CHECK_S)
            before = self.addresses
            if self._look() == before and self.exchange.record is published and not failure:
                continue
            try:
                self.publish()
                published = self.exchange.record
                failure = ""
            except LocalError as error:
                if failure != (failure := str(error)):
                    warn(f"the new addresses were not stored: {failure}")
            if self.addresses != before:
                hosts = ", ".join(address.host for address in self.addresses)
                warn(f"this machine's addresses are now {hosts}" if hosts else "this machine has lost its addresses")

    def _last_addresses(self) -> list[Address]:
        """For a machine that is offline: members keep the addresses that they have, which may come back."""
        record = self.exchange.record
        state = self._state
        hosts = [parse_address(one).host for one in record.addresses.bootstrap] if record else [LOOPBACK]
        return [Address(host, "lost", state.rpc_port, state.peer_port) for host in dict.fromkeys(hosts)]

    def _look(self) -> list[Address]:
        found = advertised_addresses(self._state, usable_addresses(self._interfaces()), self._router)
        return found[: ADDRESSES_MAX - 1]  # this machine's own home adds loopback

    def _numbered(self, addresses: list[Address]) -> NetworkAddresses:
        """With the last sequence number, or the next if they differ from what members were last told."""
        state = self._state
        record = self.exchange.record
        invite = self.invite
        rpc = ""
        if not (state.cluster_rpc or state.invite_rpc):
            rpc = private_chain_url([(one.host, one.rpc_port) for one in addresses], "", state.certificate)
        bootstrap = tuple(peer_address(one.host, one.peer_port, self._key.node_id) for one in addresses)
        wanted = NetworkAddresses(sequence=invite.sequence if invite else 0, rpc=rpc, bootstrap=bootstrap)
        if record is not None and record.sequence >= wanted.sequence:
            wanted = replace(wanted, sequence=record.sequence)
            is_same = wanted == record.addresses
        else:
            is_same = invite is None or with_addresses(invite, wanted) == invite
        return wanted if is_same else replace(wanted, sequence=wanted.sequence + 1)

    def _write_invite(self, invite: Invite) -> Invite:
        """The authority's key is read only if the content has changed, and a change of address can do without it."""
        folder = self._folder
        last = self.invite
        path = self._folder.path / CURRENT_INVITE
        invite = replace(invite, issued_at_s=last.issued_at_s if last else 0)
        if last is not None and has_only_moved(last, invite) and not folder.has_key(self._signer):
            invite = last
        if invite != last:
            invite = replace(invite, issued_at_s=max(int(time.time()), invite.issued_at_s + 1))
            write_private(path, sign_invite(invite, folder.key(self._signer)), "home")
        write_private(folder.invite_path(self._state), raw := path.read_bytes(), "out")
        with suppress(LocalError):  # the home's commands report a damaged membership
            if (joined := joined_invite(folder.path.parent)) is not None and joined.fingerprint == invite.fingerprint:
                save_membership(folder.path.parent, invite, raw)
        return invite


def has_only_moved(before: Invite, after: Invite) -> bool:
    """Whether an address record tells the holders of `before` all that has changed."""
    rpc = with_token(after.rpc, "") if urlsplit(after.rpc).path.startswith(PRIVATE_CHAIN_PATH) else ""
    moved = with_addresses(before, NetworkAddresses(sequence=after.sequence, rpc=rpc, bootstrap=after.bootstrap))
    return replace(moved, issued_at_s=after.issued_at_s) == after
