"""A folder of pictures, by the rules of torchvision's ImageFolder: each sub-folder is a class, classes are numbered in
the order of their names, and links are followed. Whatever is left out is named in a note."""

from __future__ import annotations

import os
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

import numpy as np

from ...executor.data.columns import Columns
from ...executor.limits import EXAMPLES_MAX
from ...protocol.errors import LocalError
from ..datasets.notes import some_of
from .parts import part_of
from .pictures import SUFFIXES, ImageReader, Size
from .values import class_names

_SYSTEM_FILES = frozenset({"thumbs.db", "desktop.ini", "__macosx"})


@dataclass(slots=True)
class _Listing:
    """Walks through a folder, and remembers what is no picture."""

    root: Path
    skipped: list[str] = field(default_factory=list)

    def entries(self, folder: Path) -> tuple[list[Path], list[Path]]:
        """The pictures and the folders directly in `folder`, sorted."""
        pictures = []
        folders = []
        try:
            with os.scandir(folder) as found:
                entries = sorted((entry.name, entry.is_dir()) for entry in found)
        except OSError as error:
            raise LocalError(f"cannot be read: {error.strerror}", field=str(folder), fix="check the path") from None
        for name, is_folder in entries:
            path = folder / name
            if name.lower() in _SYSTEM_FILES or name.startswith("._") or name == ".DS_Store":
                continue
            if name.startswith(".") or not (is_folder or path.suffix.lower() in SUFFIXES):
                self.skipped.append(str(path.relative_to(self.root)))
            elif is_folder:
                folders.append(path)
            else:
                pictures.append(path)
        return pictures, folders

    def images_below(self, top: Path) -> list[Path]:
        """All pictures at any depth. A folder that links lead to twice is read once, which also ends loops."""
        found = dict[str, list[Path]]()
        waiting = [top]
        seen = {self.root.resolve(), top.parent.resolve()}
        while waiting:
            folder = waiting.pop()
            if (real := folder.resolve()) in seen:
                self.skipped.append(str(folder.relative_to(self.root)))
                continue
            seen.add(real)
            found[str(folder)], inner = self.entries(folder)
            waiting += reversed(inner)
        return [path for name in sorted(found) for path in found[name]]

    def classes(self, folder: Path) -> dict[str, list[Path]]:
        """The pictures of each class; under "" if there are no classes."""
        loose, folders = self.entries(folder)
        found = {one.name: self.images_below(one) for one in folders}
        self.skipped += [f"{one.relative_to(self.root)}/" for one in folders if not found[one.name]]
        found = {name: pictures for name, pictures in found.items() if pictures}
        if bool(loose) == bool(found):
            message = f"has {loose[0].name} outside the class folders" if loose else "has no images"
            raise LocalError(message, field=str(folder), fix="put images into one sub-folder for each class")
        return found or {"": loose}


def folder_pieces(folder: Path, size: Size | None = None) -> Iterator[Columns]:
    """x: pictures as bytes; y: their classes, if there are sub-folders."""
    listing = _Listing(folder)
    source = str(folder)
    train_folder, held_folder, notes = _parts(folder)
    train = listing.classes(train_folder)
    held = listing.classes(held_folder) if held_folder is not None else {}
    if held_folder is not None and ("" in held) != ("" in train):
        notes.append(f"{held_folder.name}/ is left out, since only one of it and {train_folder.name}/ has classes")
        held = {}
    labels = class_names(set(train), "folders", source)
    if unseen := sorted(held.keys() - train.keys()):
        notes.append(f"the classes {some_of(unseen)} have images only in the validation set")
        labels += tuple(unseen)
    numbers = {label: number for number, label in enumerate(labels)}
    paths = [path for part in (train, held) for pictures in part.values() for path in pictures]
    y = np.concatenate([np.full(len(some), numbers[name]) for part in (train, held) for name, some in part.items()])
    if len(paths) > EXAMPLES_MAX:
        raise LocalError(f"has {len(paths)} images", field=source, fix=f"at most {EXAMPLES_MAX}")
    if listing.skipped:
        notes.append(f"left out as hidden, empty, linked twice or not an image: {some_of(listing.skipped)}")
    reader = ImageReader(paths, source, size)
    first_held = sum(map(len, train.values()))
    for first in range(0, len(paths), reader.rows_per_piece):
        end = min(len(paths), first + reader.rows_per_piece)
        x = reader.read(paths[first:end])
        arrays, classes = ({"x": x, "y": y[first:end]}, {"y": labels}) if labels != ("",) else ({"x": x}, {})
        held_out = max(0, end - max(first, first_held))
        told = (*notes, *reader.notes)
        yield Columns(arrays, source, classes, held_out=held_out, as_tuple=True, notes=told, size=reader.resized)


def _parts(folder: Path) -> tuple[Path, Path | None, list[str]]:
    """The folders to train on and to validate with, and a note on those that are neither."""
    listing = _Listing(folder)
    loose, folders = listing.entries(folder)
    parts = {part: one for one in reversed(folders) for part, rest in [part_of(one.name)] if part and not rest}
    # beside bus/ and car/, a folder train/ with pictures of its own is a class
    if "train" not in parts or (len(parts) < len(folders) and listing.entries(parts["train"])[0]):
        return folder, None, []
    train = parts["train"]
    held = parts.get("validation", parts.get("test"))
    others = [f"{one.name}/" for one in folders if one not in (train, held)] + [one.name for one in loose]
    return train, held, [f"{train.name}/ is the training set; left out: {some_of(others)}"] if others else []
