"""The store of named datasets. Each dataset is a folder under `datasets/` in the home directory."""

from __future__ import annotations

import re
import shutil
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from ...common.files import make_home
from ...executor.data.columns import Columns
from ...executor.limits import DATASET_NAME_MAX_CHARS, DATASETS_STORED_MAX
from ...protocol.causes import shortened
from ...protocol.errors import LocalError, file_errors
from ..ipfs.uri import is_ipfs, parse_uri
from .dataset import MANIFEST, Dataset, write_dataset
from .homes import dataset_homes

FOLDER = "datasets"
_NAME = re.compile(rf"\w[\w.-]{{0,{DATASET_NAME_MAX_CHARS - 1}}}")


def folder_of(home: Path, name: str) -> Path:
    """Return the folder for a dataset name, whether or not it exists. Raises LocalError for an invalid name."""
    if _NAME.fullmatch(name) is None:
        raise LocalError(f"{name[:40]!r} is not a valid name", field="name", fix="use letters, digits, dots and dashes")
    return home / FOLDER / name


def name_for(source: str) -> str:
    """Return the default dataset name for a source: its file stem, with invalid characters replaced."""
    source = (parse_uri(source).name or source) if is_ipfs(source) else source
    source = re.sub(r"(\?(config|split|sheet)=.*|\.(gz|bz2|xz|zst|zip))\Z", "", source)
    return re.sub(r"[^\w.-]+", "-", Path(source).resolve().stem).strip(".-")[:DATASET_NAME_MAX_CHARS]


def names(home: Path) -> list[str]:
    """Return the sorted names of all stored datasets."""
    return sorted(path.parent.name for path in (home / FOLDER).glob(f"*/{MANIFEST}") if path.parent.name[0] != ".")


def find(home: Path, name: str) -> Dataset:
    """Open a stored dataset. If it does not exist, raise a LocalError that lists the available names."""
    if not (folder := folder_of(home, name)).is_dir():
        stored_names = shortened(", ".join(names(home)), 200)
        fix = f"the datasets are {stored_names}" if stored_names else "cyxnode data add"
        raise LocalError(f"there is no dataset named {name!r}", field="name", fix=fix)
    return Dataset(folder)


def source_of(home: Path, source: Any) -> Any:
    """Resolve the name of a stored dataset to its folder. Any other source is returned unchanged."""
    if not isinstance(source, str) or Path(source).exists() or _NAME.fullmatch(source) is None:
        return source
    folder = folder_of(home, source)
    return folder if (folder / MANIFEST).is_file() else source


def resolve_source(source: Any) -> Any:
    """Resolve a source like `source_of`, in the first of `dataset_homes` that has it."""
    for home in dataset_homes():
        if (folder := source_of(home, source)) is not source:
            return folder
    return source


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
    with file_errors(home, field="home", fix="choose a writable --home"):
        make_home(home)
    write_dataset(folder, pieces)
    return Dataset(folder)


def remove(home: Path, name: str) -> None:
    """Delete a stored dataset, even if it is damaged."""
    folder = folder_of(home, name)
    if not folder.is_dir():
        find(home, name)
    try:
        shutil.rmtree(folder)
    except OSError as error:
        raise LocalError(
            f"cannot be removed: {error.strerror}", field=str(folder), fix="check its owner and permissions"
        ) from None
