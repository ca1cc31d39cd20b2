"""Updates a running network's address record and invite when its addresses change, and notifies its members."""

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
from ...ledger.client.routes import private_chain_url, token_of, with_token
from ...p2p.addresses import parse_address
from ...protocol.envelope.identity import KeyPair
from ...protocol.errors import LocalError
from ...protocol.limits.shared import ADDRESSES_MAX
from ...protocol.ports.machine import Journal
from ...protocol.units import NodeId
from ...scheduler.peers.known import KnownPeers
from ...scheduler.peers.service import PresenceService
from .addresses import LOOPBACK, Address, advertised_addresses, peer_address
from .interfaces import Interface, read_interfaces, usable_addresses
from .notices import log_warning
from .state import CURRENT_INVITE, NetworkFolder, NetworkState, local_host, write_private

RECORD_FILE = "signed.addresses"
POLL_INTERVAL_S = 5.0
"""How often the interfaces are polled. This is also the minimum time between two address records."""
NOTIFY_ATTEMPTS = 12
"""How many times a member is dialled after a start or a change of address, if it does not answer."""


class AddressPublisher:
    """Signs and distributes the network's current addresses.

    `terms` is the network's invite without addresses, `signer` is the role of the key that signs invites, and `key` is
    the bootstrap node's key, which signs address records.
    """

    def __init__(
        self,
        folder: NetworkFolder,
        state: NetworkState,
        terms: Invite,
        signer: str,
        key: KeyPair,
        interfaces: Callable[[], list[Interface]] = read_interfaces,
        warn: Callable[[str], None] = log_warning,
    ) -> None:
        self._folder = folder
        self._state = state
        self._terms = terms
        self._signer = signer
        self._key = key
        self._interfaces = interfaces
        self._warn = warn
        self._router: Address | None = None
        self.addresses: list[Address] = []
        """The advertised addresses. The list is empty while this machine has no address."""
        self.invite: Invite | None = None
        """The most recently signed invite."""
        self.signed_invite = b""
        """The file of that invite, once it has been published."""
        with suppress(LocalError):
            self.invite = read_invite(folder.path / CURRENT_INVITE)
        record = read_record(folder.path / RECORD_FILE, terms.genesis, key.node_id)
        self.exchange = RecordExchange(terms.genesis, key.node_id, record)

    def set_router_address(self, host: str | None) -> None:
        """Advertise the router's public address too, at the next poll; None withdraws it."""
        self._router = None if host is None else Address(host, "internet")

    def change_terms(self, change: Callable[[Invite], Invite]) -> None:
        """Apply `change` to the invite's terms, and write the new invite at once if they differ."""
        if (terms := change(self._terms)) != self._terms:
            self._terms = terms
            try:
                self.publish()
            except LocalError as error:
                self._warn(f"the new invite was not written: {error}")

    @property
    def has_current_token(self) -> bool:
        """Whether the signed invite has the current token, which it lacks while the signing key is offline."""
        return self.invite is not None and self.invite.token == self._terms.token

    def publish(self) -> Invite:
        """Sign and store the record and the invite where they have changed. Returns the invite."""
        state = self._state
        folder = self._folder
        self.addresses = self._current_addresses()
        content = self._record_content(self.addresses or self._last_addresses())
        local_address = peer_address(local_host(state.listen), state.peer_port, self._key.node_id)
        own_rpc = "" if state.cluster_rpc else with_token(state.own_rpc, "")
        local_content = replace(
            content, rpc=own_rpc, bootstrap=tuple(dict.fromkeys([local_address, *content.bootstrap]))
        )
        record = sign_record(content, state.genesis, self._key)
        write_private(folder.path / RECORD_FILE, record.raw, "home")
        write_private(
            folder.path.parent / OWN_ADDRESSES_FILE, sign_record(local_content, state.genesis, self._key).raw, "home"
        )
        self.exchange.keep(record)
        self.invite = self._write_invite(with_addresses(self._terms, content))
        return self.invite

    async def run(self, presence: PresenceService, journal: Journal) -> None:
        """Serve the address record and watch for changes until cancelled. `journal` stores the members to notify."""
        transport = presence.wire.transport
        members = KnownPeers(journal, presence.wire.clock)

        async def answer(peer: NodeId, payload: bytes) -> bytes:
            if (offer := presence.alive().get(peer)) is not None:
                members.record_response(peer, offer.addresses, offer.execution_class)
            return await self.exchange.answer(peer, payload)

        async def notify_members() -> None:
            while True:
                changed = self.exchange.changed
                for member in members.latest():
                    transport.learn(NodeId(member.node), member.addresses)
                pending = {*members, *transport.connected()}
                for _ in range(NOTIFY_ATTEMPTS):
                    pending -= await self.exchange.ask(transport, pending)
                    if not pending or changed.is_set():
                        break
                    await trio.sleep(POLL_INTERVAL_S)
                await changed.wait()

        async def follow_providers() -> None:
            """Store the connected providers and offer them the record, since they seldom ask for it."""
            while True:
                await trio.sleep(POLL_INTERVAL_S)
                offers = presence.alive()
                providers = transport.connected() & offers.keys()
                for provider in providers:
                    members.record_response(provider, offers[provider].addresses, offers[provider].execution_class)
                await self.exchange.ask(transport, providers - self.exchange.informed_peers)

        transport.serve(ADDRESSES_PROTOCOL, answer)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(follow_providers)
            nursery.start_soon(notify_members)
            await self._watch()

    async def _watch(self) -> None:
        """Publish a new record whenever the addresses change.

        After a restore from a backup, a member may present a newer record than ours. That also triggers a new record,
        which supersedes it.
        """
        published = self.exchange.record
        failure = ""
        while True:
            await trio.sleep(POLL_INTERVAL_S)
            before = self.addresses
            if self._current_addresses() == before and self.exchange.record is published and not failure:
                continue
            try:
                self.publish()
                published = self.exchange.record
                failure = ""
            except LocalError as error:
                if failure != str(error):
                    failure = str(error)
                    self._warn(f"the new addresses were not stored: {failure}")
            if self.addresses != before:
                hosts = ", ".join(address.host for address in self.addresses)
                self._warn(
                    f"this machine's addresses are now {hosts}" if hosts else "this machine has lost its addresses"
                )

    def _last_addresses(self) -> list[Address]:
        """Return the last published addresses, which stay in use while the machine is offline."""
        record = self.exchange.record
        hosts = [parse_address(address).host for address in record.addresses.bootstrap] if record else [LOOPBACK]
        return [Address(host, "lost") for host in dict.fromkeys(hosts)]

    def _current_addresses(self) -> list[Address]:
        addresses = advertised_addresses(self._state, usable_addresses(self._interfaces()), self._router)
        return addresses[: ADDRESSES_MAX - 1]  # Leave space for the loopback address in the operator's own record.

    def _record_content(self, addresses: list[Address]) -> NetworkAddresses:
        """Build the content of an address record. Its sequence number increases only if the addresses have changed."""
        state = self._state
        record = self.exchange.record
        invite = self.invite
        rpc = ""
        if not (state.cluster_rpc or state.invite_rpc):
            rpc = private_chain_url([(address.host, state.rpc_port) for address in addresses], "", state.certificate)
        bootstrap = tuple(peer_address(address.host, state.peer_port, self._key.node_id) for address in addresses)
        content = NetworkAddresses(sequence=invite.sequence if invite else 0, rpc=rpc, bootstrap=bootstrap)
        if record is not None and record.sequence >= content.sequence:
            content = replace(content, sequence=record.sequence)
            is_same = content == record.addresses
        else:
            is_same = invite is None or with_addresses(invite, content) == invite
        return content if is_same else replace(content, sequence=content.sequence + 1)

    def _write_invite(self, invite: Invite) -> Invite:
        """Sign the invite if it has changed, write it, and return the invite that is now valid.

        If only the addresses or the token have changed and the signing key is offline, the previous invite is kept.
        """
        folder = self._folder
        previous = self.invite
        path = self._folder.path / CURRENT_INVITE
        invite = replace(invite, issued_at_s=previous.issued_at_s if previous else 0)
        if (
            previous is not None
            and not folder.has_key(self._signer)
            and has_only_moved(previous, with_token_of(previous, invite))
        ):
            invite = previous
        if invite != previous:
            invite = replace(invite, issued_at_s=max(int(time.time()), invite.issued_at_s + 1))
            write_private(path, sign_invite(invite, folder.key(self._signer)), "home")
        raw = self.signed_invite = path.read_bytes()
        write_private(folder.invite_path(self._state), raw, "out")
        with suppress(LocalError):  # the home's commands report a damaged membership
            if (joined := joined_invite(folder.path.parent)) is not None and joined.fingerprint == invite.fingerprint:
                save_membership(folder.path.parent, invite, raw)
        return invite


def with_token_of(source: Invite, invite: Invite) -> Invite:
    """Return `invite` with the token of `source`, so that the rest of the two can be compared."""
    rpc = with_token(invite.rpc, token_of(source.rpc)) if token_of(invite.rpc) else invite.rpc
    return replace(invite, rpc=rpc, token=source.token)


def has_only_moved(before: Invite, after: Invite) -> bool:
    """Return whether two invites differ only in what an address record can update."""
    rpc = with_token(after.rpc, "") if urlsplit(after.rpc).path.startswith(PRIVATE_CHAIN_PATH) else ""
    moved = with_addresses(before, NetworkAddresses(sequence=after.sequence, rpc=rpc, bootstrap=after.bootstrap))
    return replace(moved, issued_at_s=after.issued_at_s) == after
