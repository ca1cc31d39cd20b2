"""Reads stored files, and reports the damaged ones."""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from pathlib import Path
from typing import TypeVar

import msgspec

from ..protocol.errors import CyxError, DamagedRecord
from ..protocol.problems import Problem
from .screen import print_notes

T = TypeVar("T")
RESTORE_FIX = "restore it from a backup, or delete it"
CACHE_FIX = "none is needed, since it is rebuilt; check the disk if this happens again"
_damage: dict[Path, tuple[tuple[int, ...], Problem]] = {}
"""The files whose last read by this process failed, each with its version and its damage."""


def read_stored(path: Path, parse: Callable[[bytes], T], fix: str = RESTORE_FIX) -> T | None:
    """Parse a stored file, or return None if there is none. Raises DamagedRecord."""
    try:
        record = parse(path.read_bytes())
    except (FileNotFoundError, NotADirectoryError):
        return None
    except OSError as error:
        damage = DamagedRecord(str(path), error.strerror, fix="check its owner and permissions")
    except (ValueError, RecursionError, msgspec.MsgspecError, CyxError) as error:
        damage = DamagedRecord(str(path), error, fix=fix)
    else:
        _damage.pop(path, None)
        return record
    _damage[path] = _version(path), Problem.with_fix(damage.message, damage.fix)
    raise damage


def known_damage(folder: Path) -> dict[Path, Problem]:
    """Describe each file below `folder` that this process could not read, and that has not changed since."""
    return {
        path.absolute(): problem
        for path, (version, problem) in sorted(_damage.copy().items())
        if path.absolute().is_relative_to(folder.absolute()) and version and version == _version(path)
    }


def _version(path: Path) -> tuple[int, ...]:
    try:
        status = path.stat()
    except OSError:
        return ()
    return status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns


def read_json(path: Path, kind: type[T], fix: str = RESTORE_FIX) -> T | None:
    """Read a JSON record, or return None if there is none. Raises DamagedRecord."""
    return read_stored(path, lambda data: msgspec.json.decode(data, type=kind), fix)


class reporting_damage:
    """Logs a DamagedRecord and continues after the block, so that other records stay usable."""

    def __enter__(self) -> None:
        pass

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> bool:
        if isinstance(error, DamagedRecord):
            report_damage(error)
        return isinstance(error, DamagedRecord)


def report_damage(error: CyxError) -> None:
    """Warn that a record cannot be read, once for each cause."""
    _warn_once(error.message, error.fix)


@lru_cache(maxsize=4_096)  # Lists are polled.
def _warn_once(cause: str, fix: str) -> None:
    import structlog  # slow to import

    if structlog.is_configured():
        structlog.get_logger().warning("a stored record is damaged", cause=cause, fix=fix)
    else:  # Its default would write into the standard output of the user's program.
        print_notes([f"{cause} (fix: {fix})"])
