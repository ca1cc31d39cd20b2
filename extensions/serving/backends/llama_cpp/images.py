"""Measures images before llama.cpp decodes them, because a small file can expand to gigabytes."""

from __future__ import annotations

import ctypes
from collections.abc import Iterable

from .....executor.limits import IMAGE_PIXELS_MAX
from .....protocol.errors import LocalError
from .....protocol.inference import Image


def check_images(library_path: str, images: Iterable[Image]) -> None:
    """Raise LocalError if llama.cpp's decoder cannot read an image's header, or if there are too many pixels."""
    read_header = ctypes.CDLL(library_path).stbi_info_from_memory
    pixels = 0
    for image in images:
        width = ctypes.c_int()
        height = ctypes.c_int()
        if not read_header(image.data, len(image.data), ctypes.byref(width), ctypes.byref(height), None):
            raise undecodable_image()
        pixels += abs(width.value * height.value)
    if pixels > IMAGE_PIXELS_MAX:
        fix = f"scale them down to at most {IMAGE_PIXELS_MAX:,} pixels together"
        raise LocalError(f"has images of {pixels:,} pixels", field="task.turns", fix=fix)


def undecodable_image() -> LocalError:
    return LocalError("has an image that cannot be decoded", field="task.turns", fix="send a PNG or JPEG file")
