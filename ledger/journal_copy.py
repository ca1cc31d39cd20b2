"""A look into the journal of a running node: LevelDB lets one process in, so a copy of its files is opened.

A LevelDB is a set of files that are only appended to or replaced as a whole. A copy is as good as what a kill at that
moment leaves behind, if no file came, went or was replaced while it was made: then it is made again. What the owner is
just writing may be missing in it, and nothing else.
"""

from __future__ import annotations

import shutil
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from ..protocol.errors import LocalError
from .journal import JOURNAL_FORMAT, LevelJournal, MemoryJournal, has_plyvel, read_without_plyvel
from .limits import JOURNAL_COPY_RETRY_S, JOURNAL_COPY_TRIES_MAX

APPENDED = ".log"
SKIPPED = {"LOCK", "LOG", "LOG.old"}
_FIELD = "data dir"


@contextmanager
def open_copy(path: Path) -> Iterator[LevelJournal | MemoryJournal]:
    """The journal at `path` as it is now, to be read; LocalError when it is damaged, or cannot be read."""
    with tempfile.TemporaryDirectory(prefix="cyxnode-journal-", ignore_cleanup_errors=True) as folder:
        copy = Path(folder) / "journal"
        try:
            _copy(path, copy)
        except OSError as error:
            fix = "check its owner, its permissions and the free disk space"
            raise LocalError(f"{path} cannot be read: {error.strerror}", field=_FIELD, fix=fix) from error
        with closing(LevelJournal(path, copy) if has_plyvel() else _load(path, copy)) as journal:
            yield journal


def _load(path: Path, copy: Path) -> MemoryJournal:
    journal = MemoryJournal()
    for key, value in read_without_plyvel(path, JOURNAL_FORMAT, copy).items():
        journal.put(key, value)
    return journal


def _copy(path: Path, copy: Path) -> None:
    if not path.is_dir():
        raise LocalError(f"{path} does not exist", field=_FIELD, fix="give the --home and --name of an identity")
    for _ in range(JOURNAL_COPY_TRIES_MAX):
        copy.mkdir()
        try:
            before = _listing(path)
            for name in before:
                shutil.copyfile(path / name, copy / name)
            if _listing(path) == before:
                return
        except FileNotFoundError:
            pass  # the owner has just removed it
        shutil.rmtree(copy)
        time.sleep(JOURNAL_COPY_RETRY_S)
    fix = "try again in a moment"
    raise LocalError(f"{path} changes faster than it can be copied", field=_FIELD, fix=fix)


def _listing(path: Path) -> dict[str, tuple[int, int]]:
    """The files, with what tells that one of them was replaced or, unless appending is harmless, appended to."""
    found = {}
    for one in path.iterdir():
        if one.name not in SKIPPED and one.is_file():
            status = one.stat()
            found[one.name] = (status.st_ino, 0 if one.suffix == APPENDED else status.st_size)
    return found
