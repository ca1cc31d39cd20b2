"""Splits a large prompt into messages that each fit a frame, and assembles it again."""

from __future__ import annotations

from ....protocol.envelope import codec
from ....protocol.errors import RemoteError
from ....protocol.limits.conversation import PART_BYTES, REQUEST_ITEMS_MAX, REQUEST_MAX_BYTES, WHOLE_PROMPT_MAX_BYTES
from ....protocol.messages.conversation import Prompt, PromptPart


def split_prompt(prompt: Prompt) -> list[PromptPart]:
    """Return the parts of a prompt, or none if it is small enough to be sent as it is."""
    data = codec.encode(prompt)
    if len(data) <= WHOLE_PROMPT_MAX_BYTES:
        return []
    return [
        PromptPart(
            job=prompt.job, number=prompt.number, size=len(data), offset=start, data=data[start : start + PART_BYTES]
        )
        for start in range(0, len(data), PART_BYTES)
    ]


class PromptAssembler:
    """Collects the parts of one prompt at a time. A part at offset 0 replaces an unfinished prompt."""

    def __init__(self) -> None:
        self._data = bytearray()

    @property
    def size(self) -> int:
        """The bytes received of an unfinished prompt."""
        return len(self._data)

    def clear(self) -> None:
        """Discard an unfinished prompt."""
        self._data.clear()

    def add(self, part: PromptPart) -> Prompt | None:
        """Add a part, and return the prompt once it is complete. Raises RemoteError."""
        if not part.offset:
            self.clear()
        if part.offset != self.size:
            raise RemoteError(f"received a part of a prompt at offset {part.offset}, expected offset {self.size}")
        self._data += part.data
        if not part.is_last:
            return None
        data = bytes(self._data)
        self.clear()
        prompt = codec.decode(data, Prompt, max_bytes=REQUEST_MAX_BYTES, max_items=REQUEST_ITEMS_MAX)
        if (prompt.job, prompt.number) != (part.job, part.number):
            raise RemoteError("the parts contain a different prompt than they announce")
        return prompt
