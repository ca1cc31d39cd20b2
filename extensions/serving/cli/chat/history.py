"""Keeps the turns of a chat. Only the worker can count their tokens, so all are sent until it reports an overflow."""

from __future__ import annotations

from dataclasses import dataclass

from msgspec import UNSET

from .....protocol.inference import Image, Turn
from .....protocol.limits.compute import DIALOGUE_MAX_BYTES, IMAGES_MAX, IMAGES_MAX_BYTES, TURNS_MAX


@dataclass(slots=True)
class ChatHistory:
    """The earlier prompts and responses of a chat, in alternation."""

    system: str = ""
    turns: tuple[Turn, ...] = ()

    def turns_before(self, prompt: str, images: tuple[Image, ...] = ()) -> tuple[Turn, ...]:
        """Return the turns to send with `prompt`: all of them, unless they exceed the limits of a request."""
        turns = self.turns
        while turns and not _fits_request((*turns, Turn("user", self.system + prompt, images=images))):
            turns = without_oldest(turns)
        return turns

    def add(self, turns: tuple[Turn, ...], prompt: str, answer: str, images: tuple[Image, ...] = ()) -> int:
        """Keep a prompt, the `turns` that were sent with it and its response. Return the number of dropped prompts."""
        dropped_count = (len(self.turns) - len(turns)) // 2
        self.turns = *turns, Turn("user", prompt, images=images or UNSET), Turn("assistant", answer.strip())
        return dropped_count


def without_oldest(turns: tuple[Turn, ...]) -> tuple[Turn, ...]:
    """Drop the oldest third of the exchanges. This leaves room for a response, and the prefix cache lasts a while."""
    return turns[2 * max(1, len(turns) // 6) :]


def _fits_request(turns: tuple[Turn, ...]) -> bool:
    images = [image for turn in turns for image in turn.images or ()]
    if len(images) > IMAGES_MAX or sum(len(image.data) for image in images) > IMAGES_MAX_BYTES:
        return False
    return len(turns) <= TURNS_MAX and sum(len(turn.text.encode()) for turn in turns) <= DIALOGUE_MAX_BYTES
