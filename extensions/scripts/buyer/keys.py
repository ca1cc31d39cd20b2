"""Recognizes key files and cyxnode homes, which an upload leaves out. `tokens.py` finds a key inside another file."""

from __future__ import annotations

import json
import os
import re
import stat
from contextlib import suppress
from pathlib import Path

KEY_FILE_MAX_BYTES = 16 * 1024  # A larger file is judged by its name alone.
_LOGIN_NAME = re.compile(
    r"\.env(\..*)?|\.(envrc|netrc|pypirc|git-credentials|ssh|aws|gnupg|cyxnode|kaggle|kube|huggingface|secrets)"
)
_KEY_FILE_NAME = re.compile(
    r"(?i).+\.(env|p12|pfx|ppk|jks|keystore|kdbx)|id_(rsa|dsa|ecdsa|ed25519)(_sk)?|_netrc|rclone\.conf"
    r"|\.(npmrc|pgpass|s3cfg|boto|vault-token|comet\.config|modal\.toml)|\.?secrets\.(toml|ya?ml|json)"
    r"|(kaggle|credentials|application_default_credentials|client_secret[\w.-]*)\.json"
)
# Source code is needed even if it holds a key. Samples of a data set are too many to open.
_NEVER_A_KEY = (
    *(".py", ".ipynb", ".sh", ".md", ".rst"),
    *(".jpg", ".jpeg", ".png", ".webp", ".wav", ".flac", ".npy", ".npz", ".pt"),
)
_KEY_CONTENT = re.compile(
    rb"-----BEGIN (?s:.*?)PRIVATE KEY( BLOCK)?-----\r?\n|PuTTY-User-Key-File-\d|(#.*\n)*AGE-SECRET-KEY-1"
    rb'|\{\s*"type": *"service_account"(?s:.*?)"private_key": *"-----BEGIN'
)
_TOKEN = re.compile(rb"(\w+ ?= ?)?[\"']?(hf_[A-Za-z]{34}|gh[pousr]_\w{36}|github_pat_\w{60,}|sk-[\w-]{40,})[\"']?")
_KEYPAIR = re.compile(rb"\[(\s*\d{1,3}\s*,){63}\s*\d{1,3}\s*\]")


def holds_key(path: str, *, is_folder: bool) -> bool:
    """Return whether a file or a folder is a well-known place for a key, or a small file has a key as its content."""
    name = os.path.basename(path)
    if _LOGIN_NAME.fullmatch(name):
        return True
    if is_folder:
        return False
    if _KEY_FILE_NAME.fullmatch(name):
        return True
    content = b"" if name.lower().endswith(_NEVER_A_KEY) else _small_content(path)
    return bool(content and (_KEY_CONTENT.match(content) or _TOKEN.fullmatch(content) or _is_keypair(content)))


def is_identity(folder: Path) -> bool:
    """Return whether a folder holds the key of a buyer or a node."""
    return os.path.isfile(os.path.join(folder, "key.json")) and os.path.exists(folder / "journal")


def has_home_key(folder: Path) -> bool:
    """Return whether a folder holds the key with which a home belongs to a group."""
    return _is_keypair(_small_content(folder / "home.json"))


def is_home(folder: Path) -> bool:
    """Return whether a folder is a cyxnode home. One that has joined no group has only its identities' keys."""
    with suppress(OSError), os.scandir(folder) as entries:
        return has_home_key(folder) or any(entry.is_dir() and is_identity(Path(entry)) for entry in entries)
    return False


def first_bytes(path: str | Path, count: int) -> bytes:
    """Return the beginning of a regular file, with fewer system calls than `open` needs. Raises OSError."""
    descriptor = os.open(path, os.O_RDONLY | getattr(os, "O_BINARY", 0))
    try:
        return os.read(descriptor, count)
    finally:
        os.close(descriptor)


def _small_content(path: str | Path) -> bytes:
    with suppress(OSError):
        if stat.S_ISREG((status := os.stat(path)).st_mode) and status.st_size <= KEY_FILE_MAX_BYTES:
            return first_bytes(path, KEY_FILE_MAX_BYTES).strip()
    return b""


def _is_keypair(content: bytes) -> bool:
    """Return whether a text is an Ed25519 key in Solana's format. Other lists of 64 numbers lack the public half."""
    if not _KEYPAIR.fullmatch(content):
        return False
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

    try:
        pair = bytes(json.loads(content))
    except ValueError:
        return False
    return Ed25519PrivateKey.from_private_bytes(pair[:32]).public_key().public_bytes_raw() == pair[32:]
