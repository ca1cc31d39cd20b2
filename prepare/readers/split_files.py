"""Finds the tables in a folder, and assigns them to training and validation by their names."""

from __future__ import annotations

import os
import re
from dataclasses import dataclass
from pathlib import Path

from ...protocol.errors import LocalError
from ..datasets.dataset import MANIFEST
from ..datasets.notes import summarize_names
from .data_file import DATA_SUFFIXES, DOCUMENT_SUFFIXES, MARKDOWN_SUFFIXES, RECORD_SUFFIXES, name_suffix
from .parts import Part, part_of
from .pictures import SUFFIXES as PICTURE_SUFFIXES
from .sources import walk_once

_DESCRIPTIONS = ("readme", "license", "licence", "dataset_info")
_EXPORTED_CHATS = re.compile(r"conversations(-\d+)?\.json")
_TELEGRAM_CHATS = "result.json"
_EXPORT_MARKS = {"user.json", "users.json", "chat.html"}  # ChatGPT and Claude write these beside the chats.


@dataclass(frozen=True, slots=True)
class SplitFiles:
    """A folder's tables in name order, and a note that says how they are used."""

    train: list[Path]
    validation: list[Path]
    note: str


def split_files(folder: str | Path, *, for_text: bool = False) -> SplitFiles | None:
    """Return the tables of a folder, or None for anything else, such as a folder of pictures. Raises LocalError.

    With `for_text`, a folder of documents or a chat export is read even if it has pictures.
    """
    if not folder or not os.path.isdir(folder) or Path(folder, MANIFEST).is_file():
        return None
    all_names = _file_names(Path(folder))
    names = _text_names(all_names) if for_text else []
    listed_names = all_names if names else _data_names(all_names, RECORD_SUFFIXES)
    if not (names := names or _table_names(all_names)):
        return None
    parts = {name: part_of(os.path.basename(name))[0] or part_of(name)[0] for name in names}
    # Among other pages, testing.md is a page and not a split.
    has_splits = all(part or name_suffix(name) not in MARKDOWN_SUFFIXES for name, part in parts.items())
    by_part = dict[Part | None, list[str]]()
    for name, part in parts.items():
        by_part.setdefault(part if has_splits else None, []).append(name)
    train = by_part.get("train") or by_part.get(None)
    if train is None:
        raise LocalError(f"has no training split, only {summarize_names(names)}", field=str(folder), fix="give a file")
    if len({name_suffix(name) for name in train}) > 1 and not all(map(_is_document, train)):
        message = f"has training files of several formats: {summarize_names(train)}"
        raise LocalError(message, field=str(folder), fix="give one of them")
    validation = by_part.get("validation") or by_part.get("test", [])
    uses = {"training": train, "validation": validation, "left out": sorted({*listed_names} - {*train, *validation})}
    note = "; ".join(f"{use}: {summarize_names(files)}" for use, files in uses.items() if files)
    return SplitFiles([Path(folder, name) for name in train], [Path(folder, name) for name in validation], note)


def _table_names(names: list[str]) -> list[str]:
    """Select the tables. Beside pictures they only describe those, so then the list is empty."""
    names = _data_names(names, (*RECORD_SUFFIXES, *PICTURE_SUFFIXES)) or _data_names(names, DATA_SUFFIXES)
    if any(name_suffix(name) in PICTURE_SUFFIXES for name in names):
        return []
    return [name for name in names if name_suffix(name) not in MARKDOWN_SUFFIXES]


def _text_names(names: list[str]) -> list[str]:
    """Select the chats of an export, or the documents of a folder that is not read as tables."""
    if _EXPORT_MARKS.intersection(names) and (chats := list(filter(_EXPORTED_CHATS.fullmatch, names))):
        return chats
    if _TELEGRAM_CHATS in names and not _table_names(names):
        return [_TELEGRAM_CHATS]
    documents = _data_names(names, DOCUMENT_SUFFIXES)
    table_count = len(_data_names(names, RECORD_SUFFIXES)) - len(documents)
    if table_count and (_table_names(names) or table_count >= len(documents)):
        return []
    plain_texts = [name for name in documents if name_suffix(name) not in MARKDOWN_SUFFIXES]
    return plain_texts if any(part_of(name)[0] == "train" for name in plain_texts) else documents


def _data_names(names: list[str], suffixes: tuple[str, ...]) -> list[str]:
    names = [name for name in names if not os.path.basename(name).lower().startswith(_DESCRIPTIONS)]
    return [name for name in names if name_suffix(name) in suffixes]


def _is_document(name: str) -> bool:
    return name_suffix(name) in DOCUMENT_SUFFIXES


def _file_names(folder: Path) -> list[str]:
    """List the files at any depth, except hidden and temporary ones."""
    names = list[str]()
    for parent, subfolders, files in walk_once(folder):
        subfolders[:] = [name for name in subfolders if not name.startswith((".", "__"))]
        prefix = Path(parent).relative_to(folder).as_posix()
        names += (f"{prefix}/{name}".removeprefix("./") for name in files if not name.startswith((".", "~$")))
    return sorted(names)
