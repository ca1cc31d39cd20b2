"""Keeps the turns of a chat, and drops the oldest ones when the model's context is full."""

from __future__ import annotations

from dataclasses import dataclass, field

from msgspec import UNSET

from ...protocol.inference import Image, Turn
from ...protocol.limits.compute import (
    DIALOGUE_MAX_BYTES,
    FRAMING_TOKENS_MAX,
    IMAGES_MAX,
    IMAGES_MAX_BYTES,
    TURN_TOKENS_MAX,
    TURNS_MAX,
)


@dataclass(slots=True)
class ChatHistory:
    """The earlier turns of a chat.

    `context` is the model's context length, and `answer` the maximum length of a response, both in tokens.
    """

    system: str
    context: int
    answer: int
    image_tokens: int = 0
    turns: list[Turn] = field(default_factory=list)

    def turns_before(self, prompt: str, images: tuple[Image, ...] = ()) -> tuple[Turn, ...]:
        """Drop the oldest turns until the rest fits into the context with `prompt`, and return the rest."""
        # A token is at least one byte long, so counting bytes never underestimates the tokens.
        available_bytes = min(DIALOGUE_MAX_BYTES, self.context - self.answer - FRAMING_TOKENS_MAX)
        available_bytes -= len(self.system.encode()) + len(prompt.encode())
        while self.turns and not self._fits(available_bytes, images):
            del self.turns[:2]
        return tuple(self.turns)

    def add(self, prompt: str, answer: str, images: tuple[Image, ...] = ()) -> None:
        """Append a prompt and its response."""
        self.turns += Turn("user", prompt, images=images or UNSET), Turn("assistant", answer.strip())

    def _fits(self, available_bytes: int, new_images: tuple[Image, ...]) -> bool:
        images = [*new_images, *(image for turn in self.turns for image in turn.images or ())]
        if len(images) > IMAGES_MAX or sum(len(image.data) for image in images) > IMAGES_MAX_BYTES:
            return False
        size = sum(len(turn.text.encode()) + TURN_TOKENS_MAX for turn in self.turns)
        # An image's tokens are only an upper bound, which must not push the one image of a chat out of its history.
        size += max(0, len(images) - 1) * self.image_tokens
        return size <= available_bytes and len(self.turns) < TURNS_MAX
