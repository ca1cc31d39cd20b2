"""Reads the images of a ZIP for prediction. Unlike in training, its folders are neither classes nor splits."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from ...executor.data.columns import Columns
from ..datasets.joining import join
from ..datasets.notes import summarize_names
from ..readers.archives import unpack
from ..readers.pictures import SUFFIXES, ImageReader, Size


def read_image_archive(path: str, size: Size) -> tuple[Columns, list[str]] | None:
    """Return the images and their paths below the archive's common folder, or None if it has none."""
    folder = unpack(Path(path))
    files = sorted(file.relative_to(folder) for file in folder.rglob("*") if file.is_file())
    files = [file for file in files if not any(part.startswith(".") for part in file.parts)]
    names = [file.as_posix() for file in files if file.suffix.lower() in SUFFIXES]
    if not names:
        return None
    images = [folder / name for name in names]
    reader = ImageReader(images, path, size)
    batches = (images[start : start + reader.rows_per_piece] for start in range(0, len(images), reader.rows_per_piece))
    columns = join((Columns({"x": reader.read(batch)}, path) for batch in batches), path)
    other_names = [file.as_posix() for file in files if file.suffix.lower() not in SUFFIXES]
    notes = (f"left out as not a supported image: {summarize_names(other_names)}",) if other_names else ()
    return replace(columns, notes=notes), names
