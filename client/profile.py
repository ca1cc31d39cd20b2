"""Identities and their key files. Each identity is a folder in the home.

The key file has the format of Solana's tools: a JSON array of 64 integers, the 32-byte seed followed by the public
key. It must be readable by its owner alone (mode 0600); any other mode is refused, because a reader could spend.
Windows has no modes: there the file has the access list of its folder, by default that of the user's profile.
"""

from __future__ import annotations

import json
import shlex
import stat
import sys
from dataclasses import dataclass, field
from pathlib import Path

from ..common.files import make_home, write_atomically
from ..protocol.envelope.identity import KeyPair
from ..protocol.errors import LocalError, file_errors
from ..protocol.units import parse_id

DEFAULT_RPC = "http://127.0.0.1:8899"
MODELS_FOLDER = "models"  # the registry of language models, in a home or in an identity's folder


def program_id(text: str | None) -> bytes:
    """Parse the escrow program's base58 address.

    None selects the local chain's program, and so does the address that this program had in release 0.1.0.
    """
    from ..ledger.contracts.layout import FIRST_LOCAL_PROGRAM_ID, LOCAL_PROGRAM_ID

    address = LOCAL_PROGRAM_ID if text is None else parse_id(text, field="program")
    return LOCAL_PROGRAM_ID if address == FIRST_LOCAL_PROGRAM_ID else address


@dataclass(frozen=True, slots=True)
class Profile:
    """An identity, and the chain and escrow program that it uses."""

    home: Path
    name: str
    key: Path | None
    rpc: str = field(repr=False)  # may hold an API key
    program: str | None

    def identity(self) -> tuple[KeyPair, Path]:
        """Return the identity's key and folder, creating the folder and the default key if needed."""
        return identity(self.home, self.name, self.key)


def identity_folder(home: Path, name: str) -> Path:
    """Return the folder of an identity, which may not exist yet."""
    if not name or Path(name).name != name or name.startswith("."):
        raise LocalError(f"{name!r} is not a valid folder name", field="name", fix="use letters, digits and dashes")
    return home / name


def identity(home: Path, name: str, key: Path | None) -> tuple[KeyPair, Path]:
    """Return an identity's key and folder. A missing default key is created, but an explicit `key` file never is."""
    folder = identity_folder(home, name)
    with file_errors(folder, field="home", fix="choose a writable --home"):
        make_home(home)
        folder.mkdir(exist_ok=True, mode=0o700)
    path = key or folder / "key.json"
    if key is None and not path.exists():
        try:
            make_key(path)
        except LocalError:
            if not path.exists():  # else another program of this identity has just made it
                raise
    return load_key(path), folder


def make_key(path: Path) -> KeyPair:
    """Generate a key and write it to `path`. Raises LocalError if the file exists or cannot be written."""
    pair = KeyPair.generate()
    with file_errors(path, field="key", fix="choose a writable path"):
        save_key(path, pair)
    return pair


def save_key(path: Path, key: KeyPair) -> None:
    """Write a new key file with mode 0600; refuses to replace one that is there."""
    path.parent.mkdir(parents=True, exist_ok=True)
    try:
        # No format of our own: wallets and `solana-keygen` take this file as it is (docs/adr/0005).
        write_atomically(path, json.dumps(list(key.seed + key.node_id)).encode(), mode=0o600, replace=False)
    except FileExistsError:
        if path.is_file() and not path.stat().st_size:
            raise _empty_key_file(path) from None
        raise LocalError(f"{path} exists", field="key", fix="choose another path, or move the old key away") from None


def _empty_key_file(path: Path) -> LocalError:
    fix = "delete it to get a new key; if it ever held a key with funds, restore that from a backup instead"
    return LocalError(f"{path} is empty: a crash or a full disk interrupted the write", field="key", fix=fix)


def load_key(path: Path) -> KeyPair:
    """Read a key file. Raises LocalError if it is missing, readable by others, or malformed."""
    try:
        mode = stat.S_IMODE(path.stat().st_mode)
        text = path.read_text("utf-8")
        if not text.strip("\0 \t\r\n"):
            raise _empty_key_file(path)
        if mode & 0o077 and sys.platform != "win32":
            fix = shlex.join(["chmod", "600", str(path)])
            raise LocalError(f"{path} has mode {mode:04o}, others may read it", field="key", fix=fix)
        values = json.loads(text)
        if not isinstance(values, list):
            raise TypeError("a key file holds an array")
        raw = bytes(values)
    except FileNotFoundError:
        raise LocalError(f"{path} does not exist", field="key", fix=f"cyxnode keygen --key {path}") from None
    except OSError as error:
        raise LocalError(f"{path}: {error.strerror}", field="key", fix="name a key file that belongs to you") from None
    except (ValueError, TypeError, OverflowError, RecursionError):
        raise LocalError(
            f"{path} is not a key file", field="key", fix="restore it from a backup, or make a new key"
        ) from None
    if len(raw) != 64:
        raise LocalError(f"{path} holds {len(raw)} bytes, not 64", field="key", fix="restore it from a backup")
    key = KeyPair(raw[:32])
    if key.node_id != raw[32:]:
        raise LocalError(f"{path}: seed and public key differ", field="key", fix="restore it from a backup")
    return key
