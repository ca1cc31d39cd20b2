"""API keys. Each has a name, and may have budgets and a rate; the key itself is shown once and kept nowhere.

A key has 256 random bits, so its plain sha256 tells nobody anything. That is the name of its file: a request costs one
look at one file, and a key that is removed opens nothing from then on, also where a gateway is running.
"""

from __future__ import annotations

import os
import re
import secrets
import shutil
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path

import msgspec

from ...common.files import replace_file
from ...ledger.store_format import StoreFormat
from ...protocol.errors import LocalError
from ...protocol.units import MicroCyx
from ..limits import KEY_JOBS_MAX, KEYS_MAX

PREFIX = "cyx-"
GATEWAY_FORMAT = StoreFormat("gateway store")  # keys and budgets, and their files, batches and fine-tuning jobs
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}")


class Key(msgspec.Struct, frozen=True, kw_only=True):
    """As its file has it. 0 stands for no bound."""

    name: str
    digest: str  # sha256, in hex
    budget_micro_cyx: int = 0
    per_day_micro_cyx: int = 0
    per_minute: int = 0
    sees_all: bool = False  # whatever the identity has ordered, and not what this key has alone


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
        """A new key. Raises LocalError for a name that is none, or is taken."""
        if not _NAME.fullmatch(name):
            raise LocalError(f"{name[:64]!r} is not a valid key name", field="name", fix="letters, digits and . _ -")
        known = self.all()
        if any(key.name == name for key in known):
            raise LocalError(f"{name} already exists", field="name", fix=f"cyxnode gateway keys remove {name}")
        if len(known) >= KEYS_MAX:
            raise LocalError(f"the limit of {KEYS_MAX} keys is reached", field="name", fix="remove an unused key")
        key = PREFIX + secrets.token_urlsafe(32)
        made = Key(
            name=name,
            digest=digest_of(key),
            budget_micro_cyx=budget,
            per_day_micro_cyx=per_day,
            per_minute=per_minute,
            sees_all=sees_all,
        )
        self.write(f"{made.digest}.json", msgspec.json.encode(made))
        GATEWAY_FORMAT.mark(self.folder)
        return key

    def remove(self, name: str) -> None:
        """It opens nothing any more. Raises LocalError when there is none of this name."""
        found = next((key for key in self.all() if key.name == name), None)
        if found is None:
            names = ", ".join(key.name for key in self.all()) or "none"
            raise LocalError(f"there is no key {name[:64]!r}", field="name", fix=f"existing keys: {names}")
        for kind in ("json", "spent", "jobs", "owed"):
            (self.folder / f"{found.digest}.{kind}").unlink(missing_ok=True)
        shutil.rmtree(self.folder / found.digest, ignore_errors=True)

    def all(self) -> tuple[Key, ...]:
        """By name."""
        found = [self._read(path) for path in self.folder.glob("*.json")]
        return tuple(sorted((key for key in found if key is not None), key=lambda key: key.name))

    def opened(self, key: str) -> Key | None:
        """What a caller's key is, if it is one."""
        return self._read(self.folder / f"{digest_of(key)}.json")

    def owners(self) -> tuple[Key, ...]:
        """Each whose files there may be, once."""
        return (Key(name="", digest="", sees_all=True), *(key for key in self.all() if not key.sees_all))

    def folder_of(self, key: Key) -> Path:
        """For files and batches. What the identity's owner has stays when the gateway ends."""
        return self.folder / ("own" if key.sees_all else key.digest)

    def give(self, key: Key, job: str) -> None:
        """A job that this key has ordered."""
        if not key.sees_all:
            self.write(f"{key.digest}.jobs", "\n".join([*self.jobs(key), job][-KEY_JOBS_MAX:]).encode())

    def jobs(self, key: Key) -> list[str]:
        """What a key has ordered, the oldest first."""
        try:
            return (self.folder / f"{key.digest}.jobs").read_text().split()
        except OSError:
            return []

    def has(self, key: Key) -> bool:
        """Whether it was not removed."""
        return (self.folder / f"{key.digest}.json").exists()

    def _read(self, path: Path) -> Key | None:
        try:
            return msgspec.json.decode(path.read_bytes(), type=Key)
        except (OSError, msgspec.MsgspecError):
            return None

    def write(self, name: str, data: bytes) -> None:
        """A file beside the keys, whole or not at all."""
        try:
            self.folder.mkdir(parents=True, exist_ok=True, mode=0o700)
            begun = self.folder / f"{name}.begun"
            with os.fdopen(os.open(begun, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as file:
                file.write(data)
            replace_file(begun, self.folder / name)
        except OSError as error:
            raise LocalError(f"{self.folder}: {error.strerror}", field="home", fix="choose a writable --home") from None


def digest_of(key: str) -> str:
    """All that is kept of a key."""
    return sha256(key.encode(errors="replace")).hexdigest()
