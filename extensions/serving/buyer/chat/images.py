"""Reads the image files that a user attaches to a prompt."""

from __future__ import annotations

import os
import re
from pathlib import Path

from .....common.text import plain, size_text
from .....protocol.errors import LocalError
from .....protocol.inference import Image, ImageType
from .....protocol.limits.compute import IMAGES_MAX_BYTES

_SIGNATURES: dict[ImageType, bytes] = {
    "image/png": rb"\x89PNG\r\n\x1a\n",
    "image/jpeg": rb"\xff\xd8\xff",
    "image/gif": rb"GIF8[79]a",
    "image/webp": rb"(?s)RIFF....WEBP",
}


def image_type(data: bytes) -> ImageType | None:
    """Return the type that a file's first bytes show, or None if it is not a supported image."""
    return next((kind for kind, signature in _SIGNATURES.items() if re.match(signature, data)), None)


def read_image(file: str | os.PathLike[str]) -> Image:
    """Read an image, whose type follows from its content. Raises LocalError."""
    path = Path(os.path.expanduser(file))
    name = plain(str(path))[:200]
    fix = "give the path of a PNG, JPEG, GIF or WebP file"
    try:
        with path.open("rb") as stream:
            data = stream.read(IMAGES_MAX_BYTES + 1)
    except (OSError, ValueError) as error:
        raise LocalError(f"{name}: {getattr(error, 'strerror', error)}", field="image", fix=fix) from None
    if len(data) > IMAGES_MAX_BYTES:
        raise LocalError(f"{name} has more than {size_text(IMAGES_MAX_BYTES)}", field="image", fix="scale it down")
    if media_type := image_type(data):
        return Image(media_type, data)
    raise LocalError(f"{name} is not an image of a supported type", field="image", fix=fix)
