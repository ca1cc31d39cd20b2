"""Enrols a home: it shows the invite's token to the founder's node once, and is then known by its own key."""

from __future__ import annotations

import os
import socket
from dataclasses import dataclass, field
from pathlib import Path

from ...common.files import make_home
from ...ledger.client.routes import redirect, token_of
from ...p2p.members.gate import GatedTransport
from ...protocol.envelope import codec
from ...protocol.envelope.identity import KeyPair
from ...protocol.errors import LocalError, RevokedInvite
from ...protocol.limits.members import HOME_NAME_MAX_CHARS, UNLISTED_TIMEOUT_S
from ...protocol.members.enrolment import EnrolRequest, decode_response
from ...protocol.members.greeting import ENROL_PROTOCOL, vouch
from ...protocol.members.member_list import SignedList, open_list
from ...protocol.units import parse_id
from ..profile import load_key, make_key
from .address_record import signer_of
from .invite import Invite, read_invite_bytes
from .member_file import store_list, stored_list
from .membership import JOINED_INVITE_FILE, current_view, joined_invite, save_chain_token

HOME_KEY_FILE = "home.json"
FOUNDER_KEY_FILE = f"network/{HOME_KEY_FILE}"  # a copy in the network's folder, so that its backup has the key
ENROL_TIMEOUT_S = 2 * UNLISTED_TIMEOUT_S  # includes dialling


@dataclass(frozen=True, slots=True)
class Enrolment:
    """A home's access token for the private chain, and a member list that names the home."""

    token: str = field(repr=False)
    member_list: SignedList


class InviteRevoked(LocalError):
    """The network has replaced an invite, and the home that presented it is not a member."""

    def __init__(self, invite: Invite) -> None:
        text = f'the network "{invite.name}" no longer accepts this invite'
        super().__init__(text, field="invite", fix="ask its operator for a new one")


def home_key(home: Path) -> KeyPair:
    """Return the key that vouches for the home's identities. It is created on first use, and holds no money."""
    path = home / HOME_KEY_FILE
    if path.exists():
        return load_key(path)
    if (home / FOUNDER_KEY_FILE).exists():
        return load_key(home / FOUNDER_KEY_FILE)
    try:
        make_home(home)
        return make_key(path)
    except OSError as error:
        raise LocalError(f"{home}: {error.strerror}", field="home", fix="choose a writable --home") from None
    except LocalError:
        if not path.exists():
            raise
        return load_key(path)  # Another process of this home has just created it.


def preferred_name(home: Path, display_name: str = "") -> str:
    """Return the name that a home asks for: the display name, the name of a custom home folder, or the host name."""
    folder_name = Path(os.path.abspath(home)).name
    if folder_name.lstrip(".") == "cyxnode":
        folder_name = ""
    name = display_name or os.environ.get("CYXNODE_DISPLAY_NAME") or folder_name or socket.gethostname()
    return "".join(filter(str.isprintable, name))[:HOME_NAME_MAX_CHARS] or "member"


def enrolled_name(home: Path, invite: Invite) -> str | None:
    """Return the home's name in its stored member list, or None if it is not listed."""
    if (signed := stored_list(home, invite)) is None:
        return None
    key = home_key(home).node_id
    return next((member.name for member in signed.content.homes if member.key == key), None)


async def enrol(home: Path, invite: Invite, transport: GatedTransport | None = None) -> None:
    """Enrol a home that has joined the invite's network, and switch this process to its token. Raises CyxError."""
    joined = joined_invite(home)
    if joined is None or joined.fingerprint != invite.fingerprint:
        raise LocalError(f'{home} has left the network "{invite.name}"', field="home", fix="join it again")
    previous_url = current_view(home, joined).rpc
    save_enrolment(home, joined, await request_enrolment(home, joined, transport=transport))
    redirect(previous_url, current_view(home, joined).rpc)


async def request_enrolment(
    home: Path, invite: Invite, display_name: str = "", transport: GatedTransport | None = None
) -> Enrolment:
    """Ask the founder's node to list the home. A home that is listed already keeps its name and token.

    Without a `transport`, a temporary one is used. Raises InviteRevoked, or another CyxError.
    """
    if transport is None:
        from ...p2p.transport import Libp2pTransport

        async with Libp2pTransport(KeyPair.generate()).run() as temporary_transport:
            return await request_enrolment(home, invite, display_name, temporary_transport)
    signer = signer_of(invite)
    own_list = stored_list(home, invite)
    request = EnrolRequest(
        voucher=vouch(home_key(home), transport.node_id, signer, temporary=True),
        name=preferred_name(home, display_name),
        credential=invite_token(invite).encode() or read_invite_bytes(home / JOINED_INVITE_FILE),
        member_list=b"" if own_list is None else own_list.raw,
    )
    transport.learn(signer, current_view(home, invite).bootstrap)
    try:
        raw = await transport.request(signer, ENROL_PROTOCOL, codec.encode(request), timeout_s=ENROL_TIMEOUT_S)
    except RevokedInvite:
        raise InviteRevoked(invite) from None
    response = decode_response(raw)
    return Enrolment(response.token, open_list(response.member_list, parse_id(invite.genesis, field="genesis"), signer))


def save_enrolment(home: Path, invite: Invite, enrolment: Enrolment) -> None:
    """Store the token and the member list in a home that has joined the invite's network."""
    save_chain_token(home, invite, enrolment.token)
    store_list(home, invite, enrolment.member_list)


def invite_token(invite: Invite) -> str:
    """Return the token with which an invite enrols.

    It is empty for an open network, and for a cluster's invite from before release 0.5.0.
    """
    return "" if invite.open else invite.token or token_of(invite.rpc)
