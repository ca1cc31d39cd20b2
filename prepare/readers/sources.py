"""Recognizes, names and hashes a source of data without parsing it. This module imports no optional package."""

from __future__ import annotations

import hashlib
import os
import re
import sys
from collections.abc import Hashable, Iterator
from functools import lru_cache
from pathlib import Path
from typing import Any

from ...protocol.errors import LocalError
from ..ipfs.uri import is_ipfs
from .data_file import file_version, split_options
from .hub_datasets import HUB_PREFIX, HUB_SOURCE, HubDataset

_FILE_ENDING = re.compile(r"\.([a-z]{2,8}|bz2|h5)\Z", re.IGNORECASE)


def is_instance(value: Any, module: str, name: str) -> bool:
    """Check a value's type without importing its module. A user who passes a DataFrame has imported pandas."""
    kind = getattr(sys.modules.get(module), name, None)
    return isinstance(kind, type) and isinstance(value, kind)


def is_hub_dataset(source: object) -> bool:
    """Return whether a source names a dataset on Hugging Face.

    A bare `OWNER/NAME` that could be a mistyped path does not, so that a typo never trains on a stranger's data.
    """
    if not isinstance(source, str):
        return False
    if source.startswith("hf://"):
        return True
    match = HUB_SOURCE.fullmatch(source)
    if match is None:
        return False
    owner, name = match["repository"].split("/")
    return not os.path.lexists(owner) and not _FILE_ENDING.search(name)


def is_saved_dataset(source: object) -> bool:
    """Return whether a source is a folder that `save_to_disk` has written."""
    if not isinstance(source, str | Path) or not source:
        return False
    layouts = (("dataset_dict.json",), ("state.json", "dataset_info.json"))
    return any(all(os.path.isfile(os.path.join(source, name)) for name in names) for names in layouts)


def source_name(source: object) -> str | None:
    """Return a name that finds the source again from any folder, or None for a Python object."""
    if not isinstance(source, str | Path):
        return None
    name = str(source)
    if is_hub_dataset(source):
        return name if name.startswith("hf://") else HUB_PREFIX + name
    return os.path.abspath(name) if source != "digits" and os.path.exists(split_options(name)[0]) else name


def source_label(source: object) -> str:
    """Return what messages call a source: the path or name that the user gave, or "data" for a Python object."""
    return str(source) if isinstance(source, str | Path) else "data"


def source_hash(source: object) -> str | None:
    """Return a text that changes whenever the source's content does. Raises LocalError if it cannot be read.

    The result is None for Python objects, pipes and the built-in dataset. A file is read again only if its status has
    changed.
    """
    if not isinstance(source, str | Path) or source == "digits":
        return None
    if is_ipfs(source):
        return str(source)
    if is_hub_dataset(source):
        return f"hf:{HubDataset.parse(str(source)).info().sha}"
    path = Path(split_options(source)[0])
    try:
        if path.is_dir():
            return f"sha256:{_folder_digest(path)}"
        return None if path.exists() and not path.is_file() else f"sha256:{_file_digest(path)}"
    except OSError as error:
        raise LocalError(f"cannot be read: {error.strerror}", field=str(path), fix="check the path") from None


def forget_hashes() -> None:
    """Make `source_hash` read each file again. On Windows and FAT, a file can change and keep its status."""
    _version_digest.cache_clear()


def _file_digest(path: Path) -> str:
    return _version_digest(path.absolute(), file_version(path))


@lru_cache(maxsize=4_096)
def _version_digest(path: Path, version: Hashable) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def _folder_digest(root: Path) -> str:
    """Hash the names and contents of all files, except the caches that `Dataset.map` leaves in a saved dataset."""
    digest = hashlib.sha256()
    for folder, subfolders, names in walk_once(root):
        subfolders.sort()
        for path in (Path(folder, name) for name in sorted(names)):
            if path.is_file() and not path.match("cache-*.arrow"):
                digest.update(os.fsencode(f"{path.relative_to(root).as_posix()}\0{_file_digest(path)}\0"))
    return digest.hexdigest()


def walk_once(root: Path) -> Iterator[tuple[str, list[str], list[str]]]:
    """Walk a folder like `os.walk`, following symbolic links. A folder that is reached again is skipped."""
    visited = set[str]()
    for folder, subfolders, names in os.walk(root, followlinks=True):
        if (real_path := os.path.realpath(folder)) in visited:
            subfolders.clear()
            continue
        visited.add(real_path)
        yield folder, subfolders, names
