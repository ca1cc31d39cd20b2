"""Stores whose scripts the owner of a node allows.

The node's folder has one file for each answer of the owner, named after the home's fingerprint:

    script-consent/3f2a-….allowed      written by `cyxnode up --scripts-from`
    script-consent/91c0-….withdrawn    the same file, renamed by `--no-scripts-from`

The fingerprint covers the network, the home's key and the time of its enrolment. A file therefore means nothing on
another network, or after a removal, even if the node was off and the home has enrolled again. Commands and the running
node need no lock, since none of them changes a file's content, and a full disk does not prevent a withdrawal.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass
from pathlib import Path

import msgspec

from ....client.network.admission import stored_members
from ....client.network.enrolment import HOME_KEY_FILE, home_key
from ....client.network.membership import joined_invite
from ....common.files import move_durably, write_atomically
from ....common.records import read_json, reporting_damage
from ....node.status.extension import Consent, StatusFacts
from ....protocol.errors import DamagedRecord, LocalError, file_errors
from ....protocol.hosts import is_on_loopback
from ....protocol.members.fingerprint import home_fingerprint
from ....protocol.members.member_list import Home
from ....protocol.members.roster import Roster
from ....protocol.ports.members import Members
from ....protocol.units import base58, parse_id
from ..sandbox.settings import SCRIPTS_FOLDER

CONSENT_FOLDER = "script-consent"
_ALLOWED = ".allowed"
_WITHDRAWN = ".withdrawn"
_DAMAGE_FIX = "allow that home again with `cyxnode up --scripts-from HOME`; until then its scripts are refused"


class Grant(msgspec.Struct, frozen=True, kw_only=True):
    """The home that an answer of the owner is about."""

    fingerprint: str
    name: str
    key: bytes
    network: str
    list_sequence: int  # A list that is older than the answer does not show a removal.


@dataclass(frozen=True, slots=True)
class ScriptGrants:
    """The owner's answers for the node in `folder`, on the network of `roster`. Each call reads the files."""

    folder: Path
    roster: Roster
    allows_no_jury: bool
    local_key: bytes | None  # The key of the node's own home, if the network can be reached only from this machine.

    @classmethod
    def of(cls, folder: Path, members: Members | None = None, home: Path | None = None) -> ScriptGrants | None:
        """Return a node's grants, or None if its network has no member list. Raises LocalError.

        `members` is by default the stored list of `home`, which is by default the folder's parent.
        """
        home = home or folder.parent
        if (invite := joined_invite(home)) is None:
            return None
        members = members or stored_members(home, parse_id(invite.program, field="program"))
        if not isinstance(members, Roster):
            return None
        is_local = is_on_loopback(invite.bootstrap) and (home / HOME_KEY_FILE).exists()
        return cls(folder, members, invite.min_jurors == 0, home_key(home).node_id if is_local else None)

    @property
    def homes(self) -> tuple[Home, ...]:
        return () if self.roster.signed is None else self.roster.signed.content.homes

    @property
    def network_obstacle(self) -> str:
        """Why no script may run on this network, or an empty string."""
        if not self.allows_no_jury:
            return "this network requires a jury, until its founder runs `cyxnode network run --min-jurors 0`"
        return ""

    def fingerprint(self, home: Home) -> str:
        return home_fingerprint(home, self.roster.genesis, self.roster.signer)

    def is_allowed(self, home: Home) -> bool:
        """Return whether a listed home's scripts may run. A local network's only home needs no answer."""
        if self.network_obstacle:
            return False
        with reporting_damage():
            if self._read(self._path(home, _ALLOWED)) is not None:
                return True
            return self.homes == (home,) and home.key == self.local_key and not self._path(home, _WITHDRAWN).exists()
        return False

    def damage(self) -> Iterator[DamagedRecord]:
        """Yield an error for each listed home whose consent cannot be read."""
        for home in self.homes:
            try:
                self._read(self._path(home, _ALLOWED))
            except DamagedRecord as error:
                yield error

    def allow(self, home: Home) -> None:
        """Store the owner's consent for a listed home. Raises LocalError."""
        with _writing(self.folder):
            self._write(home, _ALLOWED)
            self._path(home, _WITHDRAWN).unlink(missing_ok=True)

    def withdraw(self, home: Home) -> None:
        """End the owner's consent for a listed home. Its file stays, so that a removal still erases its cache."""
        with _writing(self.folder):
            if self._path(home, _ALLOWED).exists():
                move_durably(self._path(home, _ALLOWED), self._path(home, _WITHDRAWN))
            else:
                self._write(home, _WITHDRAWN)

    def of_removed_homes(self) -> Iterator[tuple[Path, Grant]]:
        """Yield the files that are about an enrolment which has since been removed from this network's list."""
        if (signed := self.roster.signed) is None:
            return
        listed_fingerprints = set(map(self.fingerprint, self.homes))
        for path in sorted((self.folder / CONSENT_FOLDER).glob("*")):
            if path.suffix in (_ALLOWED, _WITHDRAWN) and path.stem not in listed_fingerprints:
                with reporting_damage():
                    grant = self._read(path)
                    if grant and grant.network == self._network and grant.list_sequence <= signed.content.sequence:
                        yield path, grant

    @property
    def _network(self) -> str:
        return f"{base58(self.roster.genesis)} {base58(self.roster.signer)}"

    def _path(self, home: Home, suffix: str) -> Path:
        return self.folder / CONSENT_FOLDER / (self.fingerprint(home) + suffix)

    def _read(self, path: Path) -> Grant | None:
        grant = read_json(path, Grant, _DAMAGE_FIX)
        if grant is not None and grant.fingerprint != path.stem:
            raise DamagedRecord(str(path), "it is about another home", fix=_DAMAGE_FIX)
        return grant

    def _write(self, home: Home, suffix: str) -> None:
        assert self.roster.signed is not None, "the home is on the list"
        grant = Grant(
            fingerprint=self.fingerprint(home),
            name=home.name,
            key=home.key,
            network=self._network,
            list_sequence=self.roster.signed.content.sequence,
        )
        self.folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        (self.folder / CONSENT_FOLDER).mkdir(mode=0o700, exist_ok=True)
        write_atomically(self._path(home, suffix), msgspec.json.encode(grant), mode=0o600)


def withdraw_all(folder: Path) -> None:
    """End every consent that the owner has given for the node in `folder`, on any network. Raises LocalError."""
    with _writing(folder):
        for path in sorted((folder / CONSENT_FOLDER).glob(f"*{_ALLOWED}")):
            move_durably(path, path.with_suffix(_WITHDRAWN))


def _writing(folder: Path) -> AbstractContextManager[None]:
    return file_errors(folder / CONSENT_FOLDER, field="home", fix="check its owner, mode and free space")


class ScriptFacts(StatusFacts):
    def consent(self, folder: Path) -> Consent:
        with suppress(LocalError):  # The home's commands report a damaged invite.
            if (grants := ScriptGrants.of(folder)) is not None:
                return tuple(home.name for home in grants.homes if grants.is_allowed(home)), tuple(grants.damage())
        return (), ()

    def has_jobs_that_a_pause_ends(self, folder: Path) -> bool:
        return any((folder / SCRIPTS_FOLDER).glob("jobs/*"))
