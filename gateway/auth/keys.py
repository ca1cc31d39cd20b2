"""API keys, each with a name and optional budgets and rate limit.

A key's secret is shown once and never stored. It has 256 random bits, so its unsalted SHA-256 reveals nothing. That
digest names the key's file: authentication costs one file lookup, and removing a key takes effect immediately, even in
a running gateway.
"""

from __future__ import annotations

import re
import secrets
import shutil
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path

import msgspec

from ...common.files import write_atomically
from ...common.frequent_writes import write_counters
from ...common.records import read_json, reporting_damage
from ...ledger.store_format import StoreFormat, records_unchanged
from ...protocol.errors import LocalError, file_errors
from ...protocol.units import MicroCyx
from ..limits import KEYS_MAX

PREFIX = "cyx-"
GATEWAY_FORMAT = StoreFormat("gateway store", (records_unchanged,))
"""Keys and budgets, and their files, batches and runs. `migrate_runs` leads from version 1 to 2."""
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}")


class Key(msgspec.Struct, frozen=True, kw_only=True):
    """The stored record of an API key. A limit of 0 means unlimited."""

    name: str
    digest: str  # sha256, in hex
    budget_micro_cyx: int = 0
    per_day_micro_cyx: int = 0
    per_minute: int = 0
    sees_all: bool = False  # an owner key, which sees all of the identity's jobs and not only its own

    @property
    def has_quota(self) -> bool:
        """Whether what it stores is limited. Only the disk limits the owner."""
        return not self.sees_all

    @property
    def record_key(self) -> str:
        """The `key` of the records of its jobs. All owner keys share that of the home's own commands."""
        return "" if self.sees_all else self.digest


@dataclass(frozen=True, slots=True)
class Keys:
    """All keys of one identity, in a folder that only its owner can read."""

    folder: Path

    def __post_init__(self) -> None:
        GATEWAY_FORMAT.check(self.folder)

    def add(
        self,
        name: str,
        *,
        budget: MicroCyx = MicroCyx(0),  # noqa: B008 - an int
        per_day: MicroCyx = MicroCyx(0),  # noqa: B008 - an int
        per_minute: int = 0,
        sees_all: bool = False,
    ) -> str:
        """Create a key and return its secret. Raises LocalError if the name is invalid or taken."""
        if not _NAME.fullmatch(name):
            raise LocalError(f"{name[:64]!r} is not a valid key name", field="name", fix="letters, digits and . _ -")
        existing_keys = self.all()
        if any(key.name == name for key in existing_keys):
            raise LocalError(f"{name} already exists", field="name", fix=f"cyxnode gateway keys remove {name}")
        if len(existing_keys) >= KEYS_MAX:
            raise LocalError(f"the limit of {KEYS_MAX} keys is reached", field="name", fix="remove an unused key")
        key = PREFIX + secrets.token_urlsafe(32)
        record = Key(
            name=name,
            digest=digest_of(key),
            budget_micro_cyx=budget,
            per_day_micro_cyx=per_day,
            per_minute=per_minute,
            sees_all=sees_all,
        )
        self.write(f"{record.digest}.json", msgspec.json.encode(record))
        GATEWAY_FORMAT.mark(self.folder)
        return key

    def remove(self, name: str) -> None:
        """Revoke a key and delete its records and files. Raises LocalError if no key has this name."""
        record = next((key for key in self.all() if key.name == name), None)
        if record is None:
            names = ", ".join(key.name for key in self.all()) or "none"
            raise LocalError(f"there is no key {name[:64]!r}", field="name", fix=f"existing keys: {names}")
        for kind in ("json", "spent", "jobs", "owed"):
            (self.folder / f"{record.digest}.{kind}").unlink(missing_ok=True)
        shutil.rmtree(self.folder / record.digest, ignore_errors=True)

    def all(self) -> tuple[Key, ...]:
        """Return all readable keys, sorted by name. Damaged ones are logged."""
        keys = [self._read(path) for path in self.folder.glob("*.json")]
        return tuple(sorted((key for key in keys if key is not None), key=lambda key: key.name))

    def authenticate(self, secret: str) -> Key | None:
        """Return the key that `secret` belongs to, or None."""
        return self._read(self.folder / f"{digest_of(secret)}.json")

    def owners(self) -> tuple[Key, ...]:
        """Return one key for each folder that may hold files. All owner keys share one folder."""
        return (Key(name="", digest="", sees_all=True), *(key for key in self.all() if not key.sees_all))

    def folder_of(self, key: Key) -> Path:
        """Return the folder for a key's files and batches. The folder of the owner keys outlives them."""
        return self.folder / ("own" if key.sees_all else key.digest)

    def is_damaged(self, secret: str) -> bool:
        """Return whether `secret` belongs to a key whose record cannot be read."""
        return (self.folder / f"{digest_of(secret)}.json").exists() and self.authenticate(secret) is None

    def has(self, key: Key) -> bool:
        """Return whether `key` still exists."""
        return (self.folder / f"{key.digest}.json").exists()

    def _read(self, path: Path) -> Key | None:
        with reporting_damage():
            return read_json(path, Key, "restore it from a backup, or delete it and add a new key")
        return None

    def write(self, name: str, data: bytes, *, is_counter: bool = False) -> None:
        """Write a file in the keys' folder, readable only by its owner. For `is_counter`, see `write_counters`."""
        write = write_counters if is_counter else write_atomically
        with file_errors(self.folder, field="home", fix="choose a writable --home"):
            self.folder.mkdir(parents=True, exist_ok=True, mode=0o700)
            write(self.folder / name, data, mode=0o600)


def digest_of(secret: str) -> str:
    """Return the SHA-256 of a key's secret, which is stored in place of the secret."""
    return sha256(secret.encode(errors="replace")).hexdigest()
