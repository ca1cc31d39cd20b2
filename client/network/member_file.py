"""The copy of the member list that all processes of a home share."""

from __future__ import annotations

from pathlib import Path

import structlog

from ...common.files import write_atomically
from ...common.records import read_stored, reporting_damage
from ...protocol.errors import RemoteError
from ...protocol.limits.shared import SIGNATURE_BYTES
from ...protocol.members.member_list import SignedList, decode_list, open_list
from ...protocol.units import NodeId, parse_id
from .address_record import signer_of
from .invite import Invite

MEMBERS_FILE = "network.members"
log = structlog.get_logger()


def read_list(path: Path, genesis: bytes, signer: NodeId) -> SignedList | None:
    """Read a stored list. Returns None if the file is missing, damaged or for another network."""

    def parse(raw: bytes) -> SignedList | None:
        try:
            return open_list(raw, genesis, signer)
        except RemoteError:
            decode_list(raw[SIGNATURE_BYTES:])  # Another network's passes.
            return None

    with reporting_damage():
        return read_stored(path, parse, "restore it from a backup, or let a member send it again")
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
