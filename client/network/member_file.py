"""The copy of the member list that all processes of a home share."""

from __future__ import annotations

from pathlib import Path

import structlog

from ...common.files import write_atomically
from ...protocol.errors import RemoteError
from ...protocol.limits.members import MEMBER_LIST_MAX_BYTES
from ...protocol.members.member_list import SignedList, open_list
from ...protocol.units import NodeId, parse_id
from .address_record import signer_of
from .invite import Invite

MEMBERS_FILE = "network.members"
log = structlog.get_logger()


def read_list(path: Path, genesis: bytes, signer: NodeId) -> SignedList | None:
    """Read a stored list. Returns None if the file is missing, damaged or for another network."""
    try:
        with path.open("rb") as file:
            return open_list(file.read(MEMBER_LIST_MAX_BYTES + 1), genesis, signer)
    except (OSError, RemoteError):
        return None


def stored_list(home: Path, invite: Invite) -> SignedList | None:
    """Return the home's list of the invite's network, or None."""
    return read_list(home / MEMBERS_FILE, parse_id(invite.genesis, field="genesis"), signer_of(invite))


def store_list(home: Path, invite: Invite, signed: SignedList) -> None:
    """Store a verified list, if it is newer than the home's. A failure is only logged, since peers have the list."""
    stored = stored_list(home, invite)
    if stored is None or stored.version < signed.version:
        try:
            write_atomically(home / MEMBERS_FILE, signed.raw, mode=0o600)
        except OSError as error:
            log.warning("the member list was not stored", path=str(home / MEMBERS_FILE), cause=error.strerror)
