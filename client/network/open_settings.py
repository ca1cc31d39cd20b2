"""Serves and fetches the signed settings of an open network, so that any peer's address is enough to join it.

The settings are the network's invite, which holds no secret. The peer that serves them is not trusted: a fingerprint
names the authority's key, whose signature covers every setting. See docs/adr/0058.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

import msgspec
import trio

from ...p2p.addresses import parse_address
from ...protocol.envelope import codec
from ...protocol.envelope.identity import KeyPair
from ...protocol.errors import ChainUnreachable, CyxError, LocalError, RemoteError
from ...protocol.messages.fields import Addresses
from ...protocol.ports.transport import Transport
from ...protocol.units import NodeId
from .address_record import RECORD_MAX_BYTES, AddressRecord, open_record, signer_of
from .invite import INVITE_MAX_BYTES, Invite, parse_invite
from .peer_file import ENTRIES_MAX

if TYPE_CHECKING:
    from ...scheduler.peers.service import PresenceService

SETTINGS_PROTOCOL = "/cyx/1/settings"
FETCH_TIMEOUT_S = 15.0
_ANSWER_MAX_BYTES = INVITE_MAX_BYTES + 2 * RECORD_MAX_BYTES
_OTHER_PEER_FIX = "do not trust this peer; ask the network's founder or a member for another address"


class SettingsAnswer(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A peer's signed invite, its newest address record if it has one, and bootstrap nodes that it has reached."""

    invite: bytes
    record: bytes
    bootstrap: Addresses


@dataclass(frozen=True, slots=True)
class SignedSettings:
    """An invite with a valid signature. One from a peer comes with that peer's address record and `entries`."""

    invite: Invite
    raw: bytes
    record: AddressRecord | None = None
    entries: tuple[str, ...] = ()


class NoSettings(LocalError):
    """A peer belongs to no open network, or cannot be asked."""


class PeerSilent(NoSettings):
    """No connection to a peer could be made."""

    exit_code = ChainUnreachable.exit_code


def serve_settings(presence: PresenceService, current: Callable[[], tuple[bytes, AddressRecord | None]]) -> None:
    """Give anybody the invite and the address record that `current` returns. Only an open network may call this."""

    async def answer(peer: NodeId, payload: bytes) -> bytes:
        invite, record = current()
        reached_nodes = presence.exchange.bootstrap_only
        addresses = {node: text for text in presence.bootstrap if (node := parse_address(text).node) in reached_nodes}
        bootstrap = tuple(addresses.values())[:ENTRIES_MAX]
        return codec.encode(SettingsAnswer(invite, b"" if record is None else record.raw, bootstrap))

    presence.wire.transport.serve(SETTINGS_PROTOCOL, answer)


async def fetch_settings(addresses: Sequence[str], fingerprint: str) -> SignedSettings:
    """Return the first valid settings that one of these peers serves. A `fingerprint` that is not empty must match.

    Raises LocalError if a peer has served wrong settings, and NoSettings if none has served any.
    """
    from ...p2p.transport import Libp2pTransport

    results: list[SignedSettings] = []
    errors: list[LocalError] = []

    async def ask(address: str) -> None:
        try:
            results.append(_open_answer(await _request(transport, address), address, fingerprint))
            nursery.cancel_scope.cancel()
        except LocalError as error:
            errors.append(error)

    async with Libp2pTransport(KeyPair.generate()).run() as transport, trio.open_nursery() as nursery:
        for address in addresses:
            nursery.start_soon(ask, address)
    if not results:
        raise min(errors, key=lambda error: (isinstance(error, NoSettings), isinstance(error, PeerSilent)))
    return results[0]


async def _request(transport: Transport, address: str) -> bytes:
    from ...scheduler.peers.access import MEMBERS_ONLY, is_members_only, join_fix

    try:
        peer = await transport.connect(address)
    except CyxError as error:
        fix = "check the address and your connection, or give the address of another peer"
        raise PeerSilent(
            f"{_name(address)} does not answer with the id in the address: {error}", field="address", fix=fix
        ) from None
    if await is_members_only(transport, peer):
        raise NoSettings(f"{_name(address)} {MEMBERS_ONLY}", field="address", fix=join_fix())
    try:
        return await transport.request(peer, SETTINGS_PROTOCOL, b"-", timeout_s=FETCH_TIMEOUT_S)
    except CyxError:
        fix = "ask its operator for an invite file; only a network created with --open is joined by address"
        raise NoSettings(f"{_name(address)} serves no network settings", field="address", fix=fix) from None


def _open_answer(raw: bytes, address: str, fingerprint: str) -> SignedSettings:
    try:
        answer = codec.decode(raw, SettingsAnswer, max_bytes=_ANSWER_MAX_BYTES)
        invite = parse_invite(answer.invite, "their file")
        record = open_record(answer.record, invite.genesis, signer_of(invite)) if answer.record else None
        entries = tuple(str(parse_address(entry)) for entry in (address, *answer.bootstrap))
        if not invite.open:
            raise RemoteError("they are the invite of a closed network")
    except CyxError as error:
        cause = error.message if isinstance(error, LocalError) else error
        text = f"{_name(address)} serves forged or damaged settings: {cause}"
        fix = f"{_OTHER_PEER_FIX}; if the network runs a newer release, update cyxnode"
        raise LocalError(text, field="address", fix=fix) from None
    if fingerprint not in ("", invite.fingerprint):
        text = f'{_name(address)} serves another network: "{invite.name}" has {invite.fingerprint}, not {fingerprint}'
        raise LocalError(text, field="fingerprint", fix=f"check the fingerprint; if it is right, {_OTHER_PEER_FIX}")
    return SignedSettings(invite, answer.invite, record, entries)


def _name(address: str) -> str:
    return f"the peer at {address.partition('/p2p/')[0]}"
