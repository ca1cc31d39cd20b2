"""Writes a network's folder to a ZIP file, and reads it back. A manifest lists the SHA-256 of every file."""

from __future__ import annotations

import hashlib
import lzma
import shutil
import zlib
from pathlib import Path, PureWindowsPath
from zipfile import ZIP_DEFLATED, BadZipFile, ZipFile

import msgspec

from ...common.files import sync_file
from ...ledger.identity_journal import copy_database
from ...ledger.journal import has_leveldb
from ...ledger.sqlite_journal import has_sqlite
from ...protocol.errors import LocalError
from ...protocol.stored import refuse_newer

FORMAT_VERSION = 1
MANIFEST = "cyxnode-backup.json"
_MANIFEST_MAX_BYTES = 16 * 1024**2
_TRANSIENT_SUFFIXES = (".lock", ".open", ".pid", ".tmp")
_UNREADABLE = (
    BadZipFile,
    KeyError,
    EOFError,
    RuntimeError,
    ValueError,
    zlib.error,
    lzma.LZMAError,
    msgspec.DecodeError,
)


class _Versioned(msgspec.Struct):
    version: int


class _Manifest(_Versioned):
    sha256: dict[str, str]  # by the file's path within the folder


def copy_folder(source: Path, target: Path) -> None:
    """Copy a network's folder, which may be in use. Each database is copied as it was at one moment."""
    if has_sqlite(source) or has_leveldb(source):
        return copy_database(source, target)
    target.mkdir(mode=0o700)
    for path in sorted(source.iterdir()):
        if path.is_dir():
            copy_folder(path, target / path.name)
        elif path.is_file() and path.suffix not in _TRANSIENT_SUFFIXES:
            shutil.copyfile(path, target / path.name)


def make_private_and_durable(path: Path) -> None:
    path.chmod(0o600)
    sync_file(path)


def write_archive(folder: Path, file: Path) -> None:
    """Pack a folder that is not in use into a new file. Raises OSError."""
    paths = {path.relative_to(folder).as_posix(): path for path in sorted(folder.rglob("*")) if path.is_file()}
    manifest = _Manifest(FORMAT_VERSION, {name: _sha256(path) for name, path in paths.items()})
    with ZipFile(file, "x", ZIP_DEFLATED, strict_timestamps=False) as archive:
        archive.writestr(MANIFEST, msgspec.json.encode(manifest))
        for name, path in paths.items():
            path.chmod(0o600)
            archive.write(path, name)
    make_private_and_durable(file)


def read_archive(file: Path, folder: Path) -> None:
    """Unpack a backup into a new folder. Raises LocalError if it is damaged or no backup, and OSError."""
    folder.mkdir(mode=0o700)
    try:
        with ZipFile(file) as archive:
            with archive.open(MANIFEST) as entry:
                raw = entry.read(_MANIFEST_MAX_BYTES)
            refuse_newer(str(file), msgspec.json.decode(raw, type=_Versioned).version, FORMAT_VERSION, field="file")
            digests = msgspec.json.decode(raw, type=_Manifest).sha256
            size = sum(archive.getinfo(name).file_size for name in digests)
            if size > shutil.disk_usage(folder).free:
                raise LocalError(f"{file} needs {size // 10**6} MB", field="home", fix="free some disk space")
            for name, digest in digests.items():
                path = PureWindowsPath(name)  # This accepts both kinds of separator.
                if path.anchor or ".." in path.parts or not path.parts:
                    raise BadZipFile(f"the path {name!r} is outside its folder")
                if _sha256(Path(archive.extract(name, folder))) != digest:
                    raise BadZipFile(f"{name} does not match its hash")
    except _UNREADABLE as error:
        fix = "give an unchanged file from `cyxnode network backup`, or a copy of the folder `network`"
        raise LocalError(f"{file} is damaged or not a network's backup: {error}", field="file", fix=fix) from None


def _sha256(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()
