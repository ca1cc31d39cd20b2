"""Finds the tables in a folder, and assigns them to training and validation by their names."""

from __future__ import annotations

import os
from dataclasses import dataclass
from pathlib import Path

from ...protocol.errors import LocalError
from ..datasets.dataset import MANIFEST
from ..datasets.notes import summarize_names
from .parts import Part, part_of
from .pictures import SUFFIXES as PICTURE_SUFFIXES
from .sources import RECORD_SUFFIXES, format_suffix

_DESCRIPTIONS = ("readme", "license", "licence", "dataset_info")


@dataclass(frozen=True, slots=True)
class SplitFiles:
    """A folder's tables in name order, and a note that says how they are used."""

    train: list[Path]
    validation: list[Path]
    note: str


def split_files(folder: str | Path) -> SplitFiles | None:
    """Return the tables of a folder, or None for anything else, such as a folder of pictures. Raises LocalError."""
    if not folder or not os.path.isdir(folder) or Path(folder, MANIFEST).is_file():
        return None
    if not (names := _table_names(Path(folder))):
        return None
    by_part = dict[Part | None, list[str]]()
    for name in names:
        by_part.setdefault(part_of(os.path.basename(name))[0] or part_of(name)[0], []).append(name)
    train = by_part.get("train") or by_part.get(None)
    if train is None:
        raise LocalError(f"has no training split, only {summarize_names(names)}", field=str(folder), fix="give a file")
    if len({format_suffix(name) for name in train}) > 1:
        message = f"has training files of several formats: {summarize_names(train)}"
        raise LocalError(message, field=str(folder), fix="give one of them")
    validation = by_part.get("validation") or by_part.get("test", [])
    uses = {"training": train, "validation": validation, "left out": sorted({*names} - {*train, *validation})}
    note = "; ".join(f"{use}: {summarize_names(files)}" for use, files in uses.items() if files)
    return SplitFiles([Path(folder, name) for name in train], [Path(folder, name) for name in validation], note)


def _table_names(folder: Path) -> list[str]:
    """List the tables at any depth. Beside pictures they only describe those, so then the list is empty."""
    names = []
    visited = set[str]()
    for parent, subfolders, files in os.walk(folder, followlinks=True):
        subfolders[:] = [name for name in subfolders if not name.startswith((".", "__"))]
        if (real_path := os.path.realpath(parent)) in visited:
            subfolders.clear()
            continue
        visited.add(real_path)
        for name in (name for name in files if not name.lower().startswith((".", "~$", *_DESCRIPTIONS))):
            if format_suffix(name) in PICTURE_SUFFIXES:
                return []
            if format_suffix(name) in RECORD_SUFFIXES:
                names.append(Path(parent, name).relative_to(folder).as_posix())
    return sorted(names)
