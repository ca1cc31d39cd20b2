"""Describes which homes have enrolled in a network, and which providers belong to them."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from msgspec import Struct

from ...client.network.address_record import signer_of
from ...client.network.enrolment import home_key
from ...client.network.invite import Invite
from ...client.network.member_file import stored_list
from ...client.network.membership import joined_invite
from ...protocol.members.fingerprint import home_fingerprint
from ...protocol.members.member_list import Home
from ...protocol.units import base58, parse_id

if TYPE_CHECKING:
    from ..status.status import MemberRow


class HomeRow(Struct, frozen=True, kw_only=True):
    """An enrolled home, with the ids of its identities in `nodes`."""

    name: str
    key: str
    enrolled_at_s: int
    nodes: tuple[str, ...]


class MembershipStatus(Struct, frozen=True, kw_only=True):
    """A network's member list. `not_enrolled` has the ids of the known providers that belong to no home."""

    homes: tuple[HomeRow, ...]
    removed: tuple[HomeRow, ...]
    not_enrolled: tuple[str, ...]


def membership_status(home: Path, providers: Sequence[MemberRow]) -> MembershipStatus | None:
    """Describe the member list that `home` has stored, or return None if its network has none."""
    invite = joined_invite(home)
    if invite is None or (signed := stored_list(home, invite)) is None:
        return None
    homes = tuple(map(_row, signed.content.homes))
    removed = tuple(map(_row, signed.content.removed))
    listed_nodes = {node for row in homes + removed for node in row.nodes}
    not_enrolled = tuple(provider.node for provider in providers if provider.node not in listed_nodes)
    return MembershipStatus(homes=homes, removed=removed, not_enrolled=not_enrolled)


def own_home_entry(home: Path, invite: Invite) -> dict[str, str] | None:
    """Return the name and the fingerprint of the listed home that has this home's own key, or None."""
    if (signed := stored_list(home, invite)) is None:
        return None
    key = home_key(home).node_id
    if (entry := next((entry for entry in signed.content.homes if entry.key == key), None)) is None:
        return None
    genesis = parse_id(invite.genesis, field="genesis")
    return {"name": entry.name, "fingerprint": home_fingerprint(entry, genesis, signer_of(invite))}


def current_providers(status: MembershipStatus, providers: Sequence[MemberRow]) -> tuple[MemberRow, ...]:
    """Return the providers without those of removed homes, which would otherwise be shown as missing."""
    removed_nodes = {node for home in status.removed for node in home.nodes}
    return tuple(provider for provider in providers if provider.node not in removed_nodes)


def _row(home: Home) -> HomeRow:
    nodes = tuple(map(base58, home.keys))
    return HomeRow(name=home.name, key=base58(home.key), enrolled_at_s=home.enrolled_at_s, nodes=nodes)
