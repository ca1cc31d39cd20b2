"""Reads a folder of images by the rules of torchvision's ImageFolder.

Each subfolder is a class, classes are numbered in name order, and symbolic links are followed. Skipped entries are
reported in a note.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

import numpy as np

from ...executor.data.columns import Columns
from ...executor.limits import EXAMPLES_MAX
from ...protocol.errors import LocalError
from ..datasets.notes import summarize_names
from .parts import part_of
from .pictures import SUFFIXES, ImageReader, Size
from .values import class_names

_SYSTEM_FILES = frozenset({"thumbs.db", "desktop.ini", "__macosx"})
_WRAPPERS_MAX = 4


@dataclass(slots=True)
class _Listing:
    """Lists the images under a folder, and records the entries that it skips."""

    root: Path
    skipped: list[str] = field(default_factory=list)

    def entries(self, folder: Path) -> tuple[list[Path], list[Path]]:
        """Return the sorted images and subfolders directly inside `folder`."""
        images = []
        folders = []
        try:
            with os.scandir(folder) as scanner:
                entries = sorted((entry.name, entry.is_dir()) for entry in scanner)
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
                images.append(path)
        return images, folders

    def images_below(self, top: Path) -> list[Path]:
        """Return all images at any depth.

        A folder reached twice through links is read once, which also breaks loops.
        """
        by_folder = dict[str, list[Path]]()
        stack = [top]
        visited = {self.root.resolve(), top.parent.resolve()}
        while stack:
            folder = stack.pop()
            if (real := folder.resolve()) in visited:
                self.skipped.append(str(folder.relative_to(self.root)))
                continue
            visited.add(real)
            by_folder[str(folder)], inner = self.entries(folder)
            stack += reversed(inner)
        return [path for name in sorted(by_folder) for path in by_folder[name]]

    def unwrapped(self, folder: Path, name: str | None = None) -> Path:
        """Skip the lone folders that archives put around the class folders. With `name`, skip only those called so."""
        for _ in range(_WRAPPERS_MAX):
            images, folders = self.entries(folder)
            if images or len(folders) != 1 or name not in (None, folders[0].name) or self.entries(folders[0])[0]:
                break
            folder = folders[0]
        return folder

    def classes(self, folder: Path) -> dict[str, list[Path]]:
        """Return the images of each class. Without class folders, they are all listed under ""."""
        loose_images, folders = self.entries(folder)
        by_class = {entry.name: self.images_below(entry) for entry in folders}
        self.skipped += [f"{entry.relative_to(self.root)}/" for entry in folders if not by_class[entry.name]]
        by_class = {name: images for name, images in by_class.items() if images}
        arrays = [name for name in self.skipped if name.lower().endswith((".npz", ".npy"))]
        if arrays and not loose_images and not by_class:
            message = f"has NumPy files, which are not read as a folder: {summarize_names(arrays)}"
            raise LocalError(message, field=str(folder), fix="give one file; np.savez can store all arrays in it")
        if not loose_images and not by_class and (files := [name for name in self.skipped if name[-1] != "/"]):
            fix = "put images into one sub-folder for each class; for a fine-tuning, save documents as .txt or .md"
            raise LocalError(f"has no images, only {summarize_names(files)}", field=str(folder), fix=fix)
        if bool(loose_images) == bool(by_class):
            message = f"has {loose_images[0].name} outside the class folders" if loose_images else "has no images"
            raise LocalError(message, field=str(folder), fix="put images into one sub-folder for each class")
        return by_class or {"": loose_images}


def folder_pieces(folder: Path, size: Size | None = None) -> Iterator[Columns]:
    """Yield uint8 images as `x`, and their classes as `y` if there are subfolders."""
    listing = _Listing(folder)
    source = str(folder)
    train_folder, validation_folder, notes = _split_folders(folder)
    train = listing.classes(train_folder)
    validation = listing.classes(validation_folder) if validation_folder is not None else {}
    if validation_folder is not None and ("" in validation) != ("" in train):
        notes.append(
            f"{validation_folder.name}/ is left out, since only one of it and {train_folder.name}/ has classes"
        )
        validation = {}
    labels = class_names(set(train), "folders", source)
    if unseen := sorted(validation.keys() - train.keys()):
        notes.append(f"the classes {summarize_names(unseen)} have images only in the validation set")
        labels += tuple(unseen)
    numbers = {label: number for number, label in enumerate(labels)}
    paths = [path for part in (train, validation) for images in part.values() for path in images]
    y = np.concatenate(
        [np.full(len(files), numbers[name]) for part in (train, validation) for name, files in part.items()]
    )
    if len(paths) > EXAMPLES_MAX:
        raise LocalError(f"has {len(paths)} images", field=source, fix=f"at most {EXAMPLES_MAX}")
    if listing.skipped:
        notes.append(f"left out as hidden, empty, linked twice or not an image: {summarize_names(listing.skipped)}")
    reader = ImageReader(paths, source, size)
    train_count = sum(map(len, train.values()))
    for first in range(0, len(paths), reader.rows_per_piece):
        end = min(len(paths), first + reader.rows_per_piece)
        x = reader.read(paths[first:end])
        arrays, classes = ({"x": x, "y": y[first:end]}, {"y": labels}) if labels != ("",) else ({"x": x}, {})
        validation_rows = max(0, end - max(first, train_count))
        piece_notes = (*notes, *reader.notes)
        yield Columns(
            arrays, source, classes, held_out=validation_rows, as_tuple=True, notes=piece_notes, size=reader.resized
        )


def _split_folders(folder: Path) -> tuple[Path, Path | None, list[str]]:
    """Return the training folder, the validation folder (if any), and a note about entries in neither."""
    listing = _Listing(folder)
    folder = listing.unwrapped(folder)
    loose_images, folders = listing.entries(folder)
    names = {entry: part_of(entry.name) for entry in reversed(folders)}
    # Splits may share a word, as training_set/ and test_set/ do, if they hold class folders.
    affixes = (rest for entry, (part, rest) in names.items() if part == "train" and not listing.entries(entry)[0])
    affix = min(affixes, default="")
    if sum(bool(part) and rest == affix for part, rest in names.values()) < 2 or ("train", "") in names.values():
        affix = ""
    parts = {part: entry for entry, (part, rest) in names.items() if part and rest == affix}
    # Next to bus/ and car/, a train/ folder that directly contains images is a class.
    if "train" not in parts or (len(parts) < len(folders) and listing.entries(parts["train"])[0]):
        return folder, None, []
    train = parts["train"]
    validation = parts.get("validation", parts.get("test"))
    others = [f"{entry.name}/" for entry in folders if entry not in (train, validation)] + [
        entry.name for entry in loose_images
    ]
    return (
        listing.unwrapped(train, train.name),
        validation and listing.unwrapped(validation, validation.name),
        [f"{train.name}/ is the training set; left out: {summarize_names(others)}"] if others else [],
    )
