"""Decodes a dataset's images with Pillow into a common format.

Images become uint8 arrays of shape (channels, height, width), with one or three channels. They are center-cropped and
resized only if a size is given. A JPEG is then decoded at down to an eighth of its size.
"""

from __future__ import annotations

import io
import os
import warnings
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np

from ...common.hints import extra_command
from ...executor.data.tensors import Array
from ...executor.limits import DATASET_IMAGE_PIXELS_MAX, DATASET_JPEG_PIXELS_MAX, EXAMPLE_MAX_BYTES, PIECE_MAX_BYTES
from ...protocol.causes import cause_of
from ...protocol.errors import LocalError

if TYPE_CHECKING:
    from PIL.Image import Image

Size = int | tuple[int, int]  # The side of a square, or (height, width).
SUFFIXES = frozenset(
    {".avif", ".bmp", ".gif", ".jfif", ".jpe", ".jpeg", ".jpg", ".png", ".tif", ".tiff", ".webp"}
    | {".pbm", ".pgm", ".pnm", ".ppm"}
)
_FORMATS = ("AVIF", "BMP", "GIF", "JPEG", "PNG", "PPM", "TIFF", "WEBP")
"""The allowed formats. Otherwise Pillow would run PostScript through Ghostscript, whatever the file's name."""
_GREY_MODES = frozenset({"1", "L", "LA"})
_HIGH_DEPTH_MODES = frozenset({"I", "F", "I;16", "I;16B", "I;16L", "I;16N"})
_READ_ERRORS = (OSError, ValueError, SyntaxError)  # what Pillow raises for a damaged file
_SIDEWAYS = 5  # EXIF orientations from this value up swap width and height.
_ORIENTATION = 0x0112
_JPEG_START = b"\xff\xd8\xff"
_DRAFT_MARGIN = 2  # Resizing from at least this many times the size gives nearly the pixels of a full decoding.
_THREADS_MAX = 4  # Each holds a decoded image.
_THREADED_PIXELS_MIN = 50_000  # Smaller images spend their time in Python, where threads only wait for each other.


class ImageReader:
    """Chooses the channels and size from all image headers, then decodes the images in batches."""

    def __init__(self, files: Iterable[Path | bytes], source: str, size: Size | None) -> None:
        """Scan the headers. Raises LocalError for the first image that is unreadable or has a different size."""
        self._source = source
        self._changes = dict[str, str]()
        self.resized = None if size is None else height_and_width(size)
        self._channels = 1
        self._pixels_max = 0
        first = None
        for file in files:
            with open_image(file, source) as image:
                if image.mode in _HIGH_DEPTH_MODES:
                    fix = "convert images to 8 bits per channel"
                    raise LocalError(f"{_display_name(file)} has more than 8 bits per channel", field=source, fix=fix)
                self._channels = self._channels if image.mode in _GREY_MODES else 3
                try:
                    shape = _shape(image)
                except _READ_ERRORS as error:
                    raise _damaged(file, source, error) from None
                self._pixels_max = max(self._pixels_max, image.width * image.height)
                self._draft(image, file)
            first = first or shape
            if size is None and shape != first:
                sizes = f"{shape[1]}x{shape[0]} pixels, the first image {first[1]}x{first[0]}"
                fix = "give a size for all, as size=64 (--size 64)"
                raise LocalError(f"{_display_name(file)} has {sizes}", field=source, fix=fix)
        if first is None:
            raise LocalError("has no images", field=source, fix="provide at least one")
        self._size = self.resized or first
        self.rows_per_piece = max(1, PIECE_MAX_BYTES // (self._channels * self._size[0] * self._size[1]))

    @property
    def notes(self) -> tuple[str, ...]:
        """Descriptions of the changes made to the images read so far."""
        return tuple(f"{change}, first {file}" for change, file in self._changes.items())

    def read(self, files: Iterable[Path | bytes]) -> Array:
        """Decode images into an array of shape (count, channels, height, width)."""
        files = list(files)
        if self._pixels_max < _THREADED_PIXELS_MIN:
            decoded = list(map(self._decode, files))
        else:
            with ThreadPoolExecutor(min(_THREADS_MAX, os.cpu_count() or 1)) as threads:
                decoded = list(threads.map(self._decode, files))
        for file, (_, changes) in zip(files, decoded, strict=True):
            for change in changes:
                self._changes.setdefault(change, _display_name(file))
        return np.stack([pixels for pixels, _ in decoded])

    def _draft(self, image: Image, file: Path | bytes) -> None:
        """Let a JPEG be decoded no larger than needed. Raises LocalError if an image is still too large."""
        if self.resized is not None:
            image.draft(None, (_DRAFT_MARGIN * max(self.resized),) * 2)
        if image.width * image.height > DATASET_IMAGE_PIXELS_MAX:
            raise _too_large(file, self._source)

    def _decode(self, file: Path | bytes) -> tuple[Array, list[str]]:
        """Return an image's pixels, and the changes that were made to it."""
        from PIL import ImageOps

        changes = []
        with _open_header(file, self._source) as image:
            try:
                self._draft(image, file)
                if image.getexif().get(_ORIENTATION, 1) in range(2, 9):
                    changes.append("images are rotated according to their EXIF orientation")
                    ImageOps.exif_transpose(image, in_place=True)
                flat = _opaque(image, changes).convert("L" if self._channels == 1 else "RGB")
            except _READ_ERRORS as error:
                raise _damaged(file, self._source, error) from None
        height, width = self._size
        array = np.asarray(flat if flat.size == (width, height) else ImageOps.fit(flat, (width, height)))
        return array[None] if self._channels == 1 else np.moveaxis(array, -1, 0), changes


def _opaque(image: Image, changes: list[str]) -> Image:
    """Composite onto white. Just dropping alpha would turn black strokes on transparency into a black square."""
    from PIL import Image

    if not image.has_transparency_data:
        return image
    layer = image.convert("RGBA")
    if layer.getchannel("A").getextrema()[0] == 255:
        return layer
    changes.append("transparent images are put on a white background")
    return Image.alpha_composite(Image.new("RGBA", layer.size, "white"), layer)


def height_and_width(size: Any) -> tuple[int, int]:
    """Validate the user's `size`, and return it as (height, width). Raises LocalError."""
    sides = tuple(size) if isinstance(size, tuple | list) else (size, size)
    is_valid = len(sides) == 2 and all(isinstance(side, int | np.integer) and 1 <= side <= 2**16 for side in sides)
    if not is_valid or 3 * int(sides[0]) * int(sides[1]) > EXAMPLE_MAX_BYTES:
        raise LocalError(f"{size!r} is not allowed", field="size", fix="pixels, as 64, or (height, width)")
    return int(sides[0]), int(sides[1])


def _shape(image: Image) -> tuple[int, int]:
    """Return an image's height and width after EXIF rotation."""
    from PIL.Image import Image

    # Call the base class's method, because the PNG override would decode the whole image.
    is_rotated = Image.getexif(image).get(_ORIENTATION, 1) >= _SIDEWAYS
    return (image.width, image.height) if is_rotated else (image.height, image.width)


def open_image(file: Path | bytes, source: str) -> Image:
    """Open an image, reading only its header. Decompression bombs raise LocalError."""
    try:
        from PIL import Image
    except ImportError:
        raise LocalError("images need Pillow", field=source, fix=extra_command("data")) from None
    with warnings.catch_warnings(action="ignore", category=Image.DecompressionBombWarning):
        return _open_header(file, source)


def _open_header(file: Path | bytes, source: str) -> Image:
    """Do the part of `open_image` that threads may do. They may not change the filters of warnings."""
    from PIL import Image, JpegImagePlugin

    try:
        if isinstance(file, Path) and not file.is_file():  # a pipe would never end
            raise OSError("it is not a file, or is a broken link")
        with io.BytesIO(file) if isinstance(file, bytes) else file.open("rb") as stream:
            is_jpeg = stream.read(len(_JPEG_START)) == _JPEG_START
        content = io.BytesIO(file) if isinstance(file, bytes) else file
        # `Image.open` would refuse a phone's largest photos, although they are never decoded at that size.
        image = JpegImagePlugin.JpegImageFile(content) if is_jpeg else Image.open(content, formats=_installed_formats())
    except Image.DecompressionBombError:
        raise _too_large(file, source) from None
    except _READ_ERRORS as error:
        raise _damaged(file, source, error) from None
    if image.width * image.height > (DATASET_JPEG_PIXELS_MAX if is_jpeg else DATASET_IMAGE_PIXELS_MAX):
        image.close()
        raise _too_large(file, source)
    return image


@cache
def _installed_formats() -> list[str]:
    from PIL import Image

    Image.init()
    return [name for name in _FORMATS if name in Image.OPEN]


def _too_large(file: Path | bytes, source: str) -> LocalError:
    megapixels, jpeg_megapixels = DATASET_IMAGE_PIXELS_MAX // 10**6, DATASET_JPEG_PIXELS_MAX // 10**6
    fix = f"shrink it; a JPEG may have {jpeg_megapixels} megapixels if a size is given, as size=64 (--size 64)"
    return LocalError(f"{_display_name(file)} has over {megapixels} megapixels", field=source, fix=fix)


def _damaged(file: Path | bytes, source: str, error: Exception) -> LocalError:
    reason = cause_of(error)
    return LocalError(
        f"{_display_name(file)} cannot be read: {reason}", field=source, fix="save it again, or remove it"
    )


def _display_name(file: Any) -> str:
    return f"{file.parent.name}/{file.name}" if isinstance(file, Path) else "an image in the table"
