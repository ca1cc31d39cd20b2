"""Checks and unpacks ZIP archives, so that a folder of pictures or of splits can be given or uploaded as one file."""

from __future__ import annotations

import atexit
import os
import shutil
import tempfile
import zipfile
from functools import cache
from pathlib import Path, PurePosixPath
from unicodedata import normalize

from ...executor.data import scratch
from ...executor.limits import DATASET_MAX_BYTES
from ...protocol.errors import LocalError
from .compression import expanded_bytes_max, reporting_damage
from .data_file import data_suffix, file_version, name_suffix, split_options
from .pictures import SUFFIXES as PICTURE_SUFFIXES

ENTRIES_MAX = 1_000_000
DEPTH_MAX = 16
BLOCK_BYTES = 4_096  # Even an empty file or folder takes about this much of the disk.
_UTF8_FLAG = 0x800
_END_RECORDS_BYTES = 98  # the ZIP64 end record, its locator and the plain end record, without a comment


def is_archive(source: object) -> bool:
    """Return whether a source is a ZIP file whose name, unlike `table.csv.zip`, does not tell its content."""
    return (
        isinstance(source, str | Path) and name_suffix(split_options(source)[0]) == ".zip" and not os.path.isdir(source)
    )


def open_archive(path: Path) -> zipfile.ZipFile:
    """Open an archive that is within the limits. Raises LocalError.

    The declared sizes can be trusted, because `zipfile` never yields more than an entry declares.
    """
    if not path.is_file():
        raise LocalError("does not exist", field=str(path), fix="check the path")
    with reporting_damage(path):
        if _declared_entries(path) > ENTRIES_MAX:  # Parsing such a directory takes seconds, and hundreds of MB.
            raise LocalError(f"has over {ENTRIES_MAX:,} files", field=str(path), fix="unpack it")
        archive = zipfile.ZipFile(path)
    entries = archive.infolist()
    bytes_max = min(expanded_bytes_max(path), DATASET_MAX_BYTES)
    if len(entries) > ENTRIES_MAX:
        problem = f"has over {ENTRIES_MAX:,} files"
    elif any(len(_name_of(entry).parts) > DEPTH_MAX for entry in entries):
        problem = f"has folders that are nested over {DEPTH_MAX} deep"
    elif _unpacked_bytes(entries) > bytes_max:
        problem = f"expands to over {bytes_max >> 20:,} MiB"
    elif any(entry.flag_bits & 1 for entry in entries):
        problem = "is protected by a password"
    elif any(entry.compress_type not in (zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED) for entry in entries):
        problem = "is a ZIP archive that does not use Deflate"
    else:
        return archive
    archive.close()
    raise LocalError(problem, field=str(path), fix="unpack it" if is_archive(path) else "save it as CSV")


def _declared_entries(path: Path) -> int:
    """Return the count in the ZIP64 end record, or 0 without one. Every archive of over 65,535 entries has one."""
    with path.open("rb") as file:
        file.seek(max(0, path.stat().st_size - _END_RECORDS_BYTES))
        tail = file.read()
    return int.from_bytes(tail[32:40], "little") if tail.startswith(b"PK\x06\x06") else 0


def _unpacked_bytes(entries: list[zipfile.ZipInfo]) -> int:
    folders = {folder for entry in entries for folder in _name_of(entry).parents}
    return sum(max(entry.file_size, BLOCK_BYTES) for entry in entries) + BLOCK_BYTES * len(folders)


def unpack(path: Path) -> Path:
    """Return the archive's only file, or else its folder, as a copy that is deleted at exit. Raises LocalError."""
    return _unpack(path, file_version(path) if path.is_file() else None)


@cache
def _unpack(path: Path, version: object) -> Path:
    with open_archive(path) as archive:
        folder = Path(tempfile.mkdtemp(prefix="cyxnode-zip-", dir=scratch.folder()))
        atexit.register(remove_copy, folder, os.getpid())
        try:
            with reporting_damage(path):
                for entry in archive.infolist():
                    _extract(archive, entry, folder)
        except LocalError:
            remove_copy(folder, os.getpid())
            raise
    content = folder
    while content.is_dir() and len(children := list(content.iterdir())) == 1:
        content = children[0]
    if is_archive(content):
        raise LocalError("holds another archive", field=str(path), fix="unpack it")
    if name_suffix(content) in PICTURE_SUFFIXES and content.is_file():
        return content.parent
    if content.is_dir() or data_suffix(content.name):
        return content
    return content.rename(content.with_suffix(".jsonl"))  # The gateway takes JSON lines under any name.


def remove_copy(folder: Path, owner_pid: int) -> None:
    """Delete a temporary copy of a source. A forked child leaves that to its parent."""
    if os.getpid() == owner_pid:
        shutil.rmtree(folder, ignore_errors=True)


def _extract(archive: zipfile.ZipFile, entry: zipfile.ZipInfo, folder: Path) -> None:
    """Write one entry as a plain file, even if it is a symbolic link."""
    name = _name_of(entry)
    source = str(archive.filename)
    if entry.filename.endswith(("/", "\\")) or "__MACOSX" in name.parts or name.name == ".DS_Store":
        return
    target = folder / name
    if ".." in name.parts or not target.is_relative_to(folder):
        raise LocalError(f"has {str(name)[:80]!r}, which lies outside it", field=source, fix="compress it again")
    if target.exists():
        raise LocalError(f"has {str(name)[:80]!r} twice", field=source, fix="compress it again")
    try:
        target.parent.mkdir(parents=True, exist_ok=True)
        with archive.open(entry) as content, target.open("xb") as file:
            shutil.copyfileobj(content, file)
    except OSError as error:
        fix = "unpack it yourself, or set TMPDIR to a disk with room"
        raise LocalError(f"cannot be unpacked: {error.strerror}", field=source, fix=fix) from None


def _name_of(entry: zipfile.ZipInfo) -> PurePosixPath:
    """Return an entry's path. macOS writes decomposed UTF-8 without saying so, and PowerShell writes backslashes."""
    try:
        name = entry.filename if entry.flag_bits & _UTF8_FLAG else entry.filename.encode("cp437").decode()
    except UnicodeError:
        name = entry.filename
    return PurePosixPath(normalize("NFC", name).replace("\\", "/"))
