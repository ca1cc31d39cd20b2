"""Stores which folders the owner of a node lends, and to whom.

The node's folder has one file for each folder and member, named after the home's fingerprint as in `grants.py`:

    lent-folders/imagenet/3f2a-….json

So a loan ends with the member's removal, commands and the running node need no lock, and a withdrawal only deletes
files, which a full disk does not prevent.
"""

from __future__ import annotations

import os
import re
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass
from pathlib import Path

import msgspec

from ....common.files import sync_folder, write_atomically
from ....common.installer import shell_line
from ....common.records import read_json, reporting_damage
from ....protocol.errors import LocalError, file_errors
from ....protocol.lent_mounts import NAME_PATTERN
from ....protocol.limits import lending as limits
from ....protocol.members.member_list import Home
from .grants import ScriptGrants

LENT_FOLDER = "lent-folders"
_DAMAGE_FIX = "lend that folder again with `cyxnode folder lend`; until then no job gets it"


class _StoredLoan(msgspec.Struct, frozen=True, kw_only=True):
    path: bytes  # absolute and without links, at the time of the loan. It need not be text.


@dataclass(frozen=True, slots=True)
class Loan:
    """A folder and the listed homes to which it is lent."""

    name: str
    path: Path
    homes: tuple[Home, ...]


@dataclass(frozen=True, slots=True)
class Loans:
    """The loans of the node that `grants` belongs to. Each call reads the files."""

    grants: ScriptGrants

    def to_home(self, home: Home) -> dict[str, Path]:
        """Return the folders that are lent to a listed home, by name."""
        paths = {}
        for file in sorted(self._folder.glob(f"*/{self._file_name(home)}")):
            with reporting_damage():
                if re.match(NAME_PATTERN, file.parent.name) and (loan := read_json(file, _StoredLoan, _DAMAGE_FIX)):
                    paths[file.parent.name] = Path(os.fsdecode(loan.path))
        return paths

    def all(self) -> list[Loan]:
        homes = dict[tuple[str, Path], list[Home]]()
        for home in self.grants.homes:
            for folder in self.to_home(home).items():
                homes.setdefault(folder, []).append(home)
        return [Loan(name, path, tuple(homes[name, path])) for name, path in sorted(homes)]

    def check_name(self, name: str, path: Path) -> None:
        """Raise LocalError unless `path` can be lent under this name."""
        if not re.match(NAME_PATTERN, name):
            fix = f"use up to {limits.NAME_MAX_CHARS} letters, digits, dots, dashes and underscores, such as imagenet"
            raise LocalError(f"{name!r:.80} is not a name for a folder", field="folder", fix=fix)
        paths = {loan.name: loan.path for loan in self.all()}
        if paths.get(name, path) != path:  # Its present members must not get another folder unasked.
            fix = f"choose another name, or first run `{shell_line('cyxnode', 'folder', 'withdraw', name)}`"
            raise LocalError(f"{name} is already the name of {paths[name]}", field="folder", fix=fix)
        if len({*paths, name}) > limits.FOLDERS_PER_NODE_MAX:
            problem = f"a node lends at most {limits.FOLDERS_PER_NODE_MAX} folders"
            raise LocalError(problem, field="folder", fix="withdraw one, or lend a folder that holds several")

    def lend(self, name: str, path: Path, home: Home) -> None:
        """Lend a folder to a listed home. Raises LocalError."""
        self.check_name(name, path)
        with self._writing():
            for folder in (self.grants.folder, self._folder, self._folder / name):
                folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            content = msgspec.json.encode(_StoredLoan(path=os.fsencode(path)))
            write_atomically(self._folder / name / self._file_name(home), content, mode=0o600)

    def withdraw(self, name: str, home: Home | None = None) -> bool:
        """End the loan to one home or to all, and return whether there was any. Raises LocalError."""
        if not re.match(NAME_PATTERN, name):
            return False
        with self._writing():
            files = list((self._folder / name).glob(self._file_name(home) if home else "*"))
            for file in files:
                file.unlink(missing_ok=True)
            with suppress(OSError):
                (self._folder / name).rmdir()
            for folder in (self._folder / name, self._folder):
                sync_folder(folder)
        return bool(files)

    @property
    def _folder(self) -> Path:
        return self.grants.folder / LENT_FOLDER

    def _file_name(self, home: Home) -> str:
        return f"{self.grants.fingerprint(home)}.json"

    def _writing(self) -> AbstractContextManager[None]:
        return file_errors(self._folder, field="home", fix="check its owner, mode and free space")
