"""The datasets that a user keeps under names: one folder each, in `datasets/` of the home."""

from __future__ import annotations

import re
import shutil
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from ...executor.data.columns import Columns
from ...executor.limits import DATASET_NAME_MAX_CHARS, DATASETS_STORED_MAX
from ...protocol.causes import shortened
from ...protocol.errors import LocalError
from ..ipfs.uri import is_ipfs, parse_uri
from .dataset import MANIFEST, Dataset, write_dataset

FOLDER = "datasets"
_NAME = re.compile(rf"\w[\w.-]{{0,{DATASET_NAME_MAX_CHARS - 1}}}")


def folder_of(home: Path, name: str) -> Path:
    """Where a dataset of this name is, or would be. Raises LocalError when it cannot be a name."""
    if _NAME.fullmatch(name) is None:
        raise LocalError(f"{name[:40]!r} is not a valid name", field="name", fix="use letters, digits, dots and dashes")
    return home / FOLDER / name


def name_for(source: str) -> str:
    """What a source is called unless its owner says otherwise: its file's name, without what cannot be in one."""
    source = (parse_uri(source).name or source) if is_ipfs(source) else source
    return re.sub(r"[^\w.-]+", "-", Path(source).resolve().stem).strip(".-")[:DATASET_NAME_MAX_CHARS]


def names(home: Path) -> list[str]:
    """All that are kept."""
    return sorted(path.parent.name for path in (home / FOLDER).glob(f"*/{MANIFEST}") if path.parent.name[0] != ".")


def find(home: Path, name: str) -> Dataset:
    """One of them. Raises LocalError with the names that exist."""
    if not (folder := folder_of(home, name)).is_dir():
        known = shortened(", ".join(names(home)), 200)
        fix = f"the datasets are {known}" if known else "cyxnode data add"
        raise LocalError(f"there is not a dataset {name!r}", field="name", fix=fix)
    return Dataset(folder)


def source_of(home: Path, source: Any) -> Any:
    """What `load` takes for `source`, which may also be the name of a dataset that is kept here."""
    if not isinstance(source, str) or Path(source).exists() or _NAME.fullmatch(source) is None:
        return source
    folder = folder_of(home, source)
    return folder if (folder / MANIFEST).is_file() else source


def keep(home: Path, name: str, pieces: Iterable[Columns]) -> Dataset:
    """Add a dataset to the store. Raises LocalError when the name is taken."""
    folder = folder_of(home, name)
    if folder.exists():
        fix = f"choose another with --name, or: cyxnode data rm {name}"
        raise LocalError(f"a dataset named {name!r} already exists", field="name", fix=fix)
    if len(names(home)) >= DATASETS_STORED_MAX:
        raise LocalError(
            f"the dataset store is full: it has {DATASETS_STORED_MAX} datasets", field="name", fix="cyxnode data rm"
        )
    write_dataset(folder, pieces)
    return Dataset(folder)


def remove(home: Path, name: str) -> None:
    """Delete one of them, also when it is damaged."""
    folder = folder_of(home, name)
    if not folder.is_dir():
        find(home, name)
    try:
        shutil.rmtree(folder)
    except OSError as error:
        raise LocalError(
            f"cannot be removed: {error.strerror}", field=str(folder), fix="check its owner and permissions"
        ) from None
