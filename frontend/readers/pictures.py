"""Decodes pictures with Pillow, all of a dataset to one form.

They stay bytes, (colours, height, width) with one colour or three. Pictures of different sizes are only made alike when
a size is given: the middle is cut out and scaled.
"""

from __future__ import annotations

import io
import warnings
from collections.abc import Iterable
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np

from ...common.hints import extra_command
from ...executor.data.tensors import Array
from ...executor.limits import EXAMPLE_MAX_BYTES, PIECE_MAX_BYTES
from ...protocol.causes import cause_of
from ...protocol.errors import LocalError

if TYPE_CHECKING:
    from PIL.Image import Image

Size = int | tuple[int, int]  # height and width, or both in one
SUFFIXES = frozenset(
    {".avif", ".bmp", ".gif", ".jfif", ".jpe", ".jpeg", ".jpg", ".png", ".tif", ".tiff", ".webp"}
    | {".pbm", ".pgm", ".pnm", ".ppm"}
)
_FORMATS = ("AVIF", "BMP", "GIF", "JPEG", "PNG", "PPM", "TIFF", "WEBP")
"""Whatever a file is called, Pillow would have Ghostscript run it if it were PostScript."""
_GREY = frozenset({"1", "L", "LA"})
_DEEP = frozenset({"I", "F", "I;16", "I;16B", "I;16L", "I;16N"})
_BROKEN = (OSError, ValueError, SyntaxError)  # what Pillow raises for a damaged file
_SIDEWAYS = 5  # from this orientation on, a camera held its picture upright and stored it lying
_ORIENTATION = 0x0112


class ImageReader:
    """Decides colours and size from the headers of all pictures, then decodes them a few at a time."""

    def __init__(self, pictures: Iterable[Path | bytes], source: str, size: Size | None) -> None:
        """Raises LocalError for the first picture that differs from the others."""
        self._source = source
        self._changes = dict[str, str]()
        self.resized = None if size is None else height_and_width(size)
        self._colours = 1
        first = None
        for picture in pictures:
            with opened(picture, source) as image:
                if image.mode in _DEEP:
                    fix = "convert images to 8 bits per channel"
                    raise LocalError(f"{_called(picture)} has more than 8 bits per channel", field=source, fix=fix)
                self._colours = self._colours if image.mode in _GREY else 3
                try:
                    shape = _shape(image)
                except _BROKEN as error:
                    raise _damaged(picture, source, error) from None
            first = first or shape
            if size is None and shape != first:
                sizes = f"{shape[1]}x{shape[0]} pixels, the first image {first[1]}x{first[0]}"
                fix = "give a size for all, as size=64 (--size 64)"
                raise LocalError(f"{_called(picture)} has {sizes}", field=source, fix=fix)
        if first is None:
            raise LocalError("has no images", field=source, fix="provide at least one")
        self._size = self.resized or first
        self.rows_per_piece = max(1, PIECE_MAX_BYTES // (self._colours * self._size[0] * self._size[1]))

    @property
    def notes(self) -> tuple[str, ...]:
        """How the pictures that were read so far differ from their files."""
        return tuple(f"{change}, first {picture}" for change, picture in self._changes.items())

    def read(self, pictures: Iterable[Path | bytes]) -> Array:
        """(pictures, colours, height, width)."""
        return np.stack([self._pixels(picture) for picture in pictures])

    def _pixels(self, picture: Path | bytes) -> Array:
        from PIL import ImageOps

        with opened(picture, self._source) as image:
            try:
                if image.getexif().get(_ORIENTATION, 1) in range(2, 9):
                    self._changes.setdefault("images are rotated according to their EXIF orientation", _called(picture))
                    ImageOps.exif_transpose(image, in_place=True)
                flat = self._opaque(image, picture).convert("L" if self._colours == 1 else "RGB")
            except _BROKEN as error:
                raise _damaged(picture, self._source, error) from None
        height, width = self._size
        array = np.asarray(flat if flat.size == (width, height) else ImageOps.fit(flat, (width, height)))
        return array[None] if self._colours == 1 else np.moveaxis(array, -1, 0)

    def _opaque(self, image: Image, picture: Path | bytes) -> Image:
        """On a white background. Dropping the alpha channel would turn black strokes on nothing into a black square."""
        from PIL import Image

        if not image.has_transparency_data:
            return image
        layer = image.convert("RGBA")
        if layer.getchannel("A").getextrema()[0] == 255:
            return layer
        self._changes.setdefault("transparent images are put on a white background", _called(picture))
        return Image.alpha_composite(Image.new("RGBA", layer.size, "white"), layer)


def height_and_width(size: Any) -> tuple[int, int]:
    """A `size` as the user gave it. Raises LocalError."""
    sides = tuple(size) if isinstance(size, tuple | list) else (size, size)
    proper = len(sides) == 2 and all(isinstance(side, int | np.integer) and 1 <= side <= 2**16 for side in sides)
    if not proper or 3 * int(sides[0]) * int(sides[1]) > EXAMPLE_MAX_BYTES:
        raise LocalError(f"{size!r} is not allowed", field="size", fix="pixels, as 64, or (height, width)")
    return int(sides[0]), int(sides[1])


def _shape(image: Image) -> tuple[int, int]:
    """Height and width as a person sees it."""
    from PIL.Image import Image

    # that of the class above: a PNG's own would unpack the whole picture
    lying = Image.getexif(image).get(_ORIENTATION, 1) >= _SIDEWAYS
    return (image.width, image.height) if lying else (image.height, image.width)


def opened(picture: Path | bytes, source: str) -> Image:
    """A picture whose header has been read, and nothing else. One that would unpack to a huge size is refused."""
    try:
        from PIL import Image
    except ImportError:
        raise LocalError("images need Pillow", field=source, fix=extra_command("data")) from None
    with warnings.catch_warnings():
        warnings.simplefilter("error", Image.DecompressionBombWarning)
        Image.init()
        formats = [name for name in _FORMATS if name in Image.OPEN]
        try:
            if isinstance(picture, Path) and not picture.is_file():  # a pipe would never end
                raise OSError("it is not a file, or is a broken link")
            return Image.open(io.BytesIO(picture) if isinstance(picture, bytes) else picture, formats=formats)
        except (*_BROKEN, Image.DecompressionBombWarning, Image.DecompressionBombError) as error:
            raise _damaged(picture, source, error) from None


def _damaged(picture: Path | bytes, source: str, error: Exception) -> LocalError:
    reason = cause_of(error)
    return LocalError(f"{_called(picture)} cannot be read: {reason}", field=source, fix="save it again, or remove it")


def _called(picture: Any) -> str:
    return f"{picture.parent.name}/{picture.name}" if isinstance(picture, Path) else "an image in the table"
