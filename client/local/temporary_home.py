"""The home of a network that runs only as long as one program. Its results outlast it, at their own paths.

It lies in the user's own home, because /tmp is emptied at a reboot. What a killed program has left there is cleaned
when the next such network starts.
"""

from __future__ import annotations

import os
import re
import shutil
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from ...common.files import default_home, make_home
from ...ledger.locks import FileLock
from ...protocol.errors import file_errors
from ..config import CONFIG_FILE

FOLDER = "local-homes"
_NETWORK_ENTRY = re.compile(
    r"(home|members|program)\.json|(chain|bootstrap|node\d+)\.log|(bootstrap|network)\.\w+|chain(\.\w+)?|\.nodes|gguf|models"
    r"|captures|config\.toml"
)
_KEPT_OF_IDENTITY = ("results", "runs", "exports", "gateway-keys/*/files")


@contextmanager
def temporary_home(report: Callable[[str], None]) -> Iterator[Path]:
    """Yield a new home, and then delete its keys, chain and caches. `report` is told if results remain in it."""
    parent = default_home().absolute() / FOLDER
    with file_errors(parent, field="home", fix="set CYXNODE_HOME to a writable folder"):
        make_home(parent.parent)
        parent.mkdir(exist_ok=True)
        for abandoned_lock in map(FileLock, parent.glob("*.lock")):
            if abandoned_lock.acquire():
                _clean(abandoned_lock)
        home = Path(tempfile.mkdtemp(prefix=time.strftime("%Y%m%d-%H%M%S-"), dir=parent))
    lock = FileLock(parent / f"{home.name}.lock")
    lock.acquire()
    try:
        with file_errors(home, field="home", fix="free some disk space"):
            (home / CONFIG_FILE).touch()  # Otherwise that of the user's home would apply, with another network's nodes.
        yield home
    finally:
        _clean(lock)
        if home.exists():
            report(f"the network's results stay in {home}")


def _clean(lock: FileLock) -> None:
    """Delete what the network itself has put into the home of a held lock. Anything else may be the user's."""
    home = lock.path.with_suffix("")
    for entry in list(home.glob("*")):
        if _NETWORK_ENTRY.fullmatch(entry.name):
            _delete(entry, set())
        elif os.path.isfile(entry / "key.json") and not entry.is_symlink():
            _delete(entry, {path for pattern in _KEPT_OF_IDENTITY for path in entry.glob(pattern) if os.listdir(path)})
    with suppress(OSError):  # It is not empty.
        home.rmdir()
    lock.release(remove=True)


def _delete(path: Path, kept_paths: set[Path]) -> None:
    if path in kept_paths:
        return
    if any(path in kept_path.parents for kept_path in kept_paths):
        for entry in list(path.iterdir()):
            _delete(entry, kept_paths)
    elif path.is_dir() and not path.is_symlink():
        shutil.rmtree(path, ignore_errors=True)
    else:
        path.unlink(missing_ok=True)
