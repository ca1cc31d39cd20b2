"""Reads the content of a message: text, and images that the request itself contains.

The gateway never fetches a URL, because any API key could then make it send requests into its owner's network.
"""

from __future__ import annotations

from base64 import b64decode
from collections.abc import Iterable
from typing import Any, Literal

from msgspec import UNSET
from msgspec.structs import replace

from ...extensions.serving.buyer.chat.images import image_type
from ...protocol.errors import LocalError
from ...protocol.inference import Image, Turn

Content = str | list[dict[str, Any]] | None
Part = str | Image
Role = Literal["system", "user", "assistant", "tool"]
_INLINE_FIX = "put the image's bytes into the request as base64, such as data:image/png;base64,..."


def parse_content(content: object, where: str) -> list[Part]:
    """Return the texts and images of a message in any API's format. Raises LocalError for other content."""
    if isinstance(content, str) or content is None:
        return [content or ""]
    items = content if isinstance(content, list) else [content]
    return [parse_part(item, f"{where}[{index}]") for index, item in enumerate(items)]


def parse_part(part: object, where: str) -> Part:
    """Return the text or the image in one part of a message. Raises LocalError for other content."""
    match part:
        case {"type": "text" | "input_text" | "output_text" | "reasoning_text" | "summary_text", "text": str() as text}:
            return text
        case {"type": "refusal", "refusal": str() as text}:
            return text
        case {"type": "image_url" | "input_image", "image_url": str(source) | {"url": str(source)}}:
            return parse_image(source, where)
        case {"type": "image", "source": {"data": str(source)} | {"url": str(source)}}:
            return parse_image(source, where)
        case {"type": "image_url" | "input_image" | "image"}:
            raise LocalError("has no image data, and file ids are not supported", field=where, fix=_INLINE_FIX)
    kind = str(part.get("type")) if isinstance(part, dict) else type(part).__name__
    raise LocalError(f"{kind[:64]!r} is not text or an image", field=where, fix="send its content as text or images")


def parse_image(source: str, where: str) -> Image:
    """Decode an image from base64 or a data URL. Its bytes decide the media type, which clients often state wrongly."""
    if source[:5].lower() == "data:":
        source = source.partition(",")[2]
    elif "://" in source[:32]:
        raise LocalError("is a URL, and the gateway never fetches one", field=where, fix=_INLINE_FIX)
    encoded = source.translate(str.maketrans("-_", "+/", " \t\r\n"))
    try:
        data = b64decode(encoded + "=" * (-len(encoded) % 4), validate=True)
    except ValueError:
        raise LocalError("is not valid base64", field=where, fix=_INLINE_FIX) from None
    if media_type := image_type(data):
        return Image(media_type, data)
    raise LocalError("is not a PNG, JPEG, GIF or WebP image", field=where, fix="convert it to PNG or JPEG")


def content_turn(role: Role, parts: Iterable[Part], where: str, separator: str = "") -> Turn:
    """Join texts and images to a turn, with `separator` between the texts. Each image keeps its position."""
    text = ""
    images = list[Image]()
    for part in parts:
        if isinstance(part, Image):
            images.append(replace(part, offset=len(text)))
        else:
            text += separator + part if text and part else part
    if images and role not in ("user", "tool"):
        fix = "move it to a user message or a tool result"
        raise LocalError(f"has an image, which {role} messages cannot have", field=where, fix=fix)
    return Turn(role, text, images=tuple(images) or UNSET)
