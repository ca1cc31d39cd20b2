"""A byte-level tokenizer that needs no vocabulary file.

Tokens 0 to 255 are UTF-8 bytes, and 256 is the end token. Invalid UTF-8 decodes to U+FFFD, so every token sequence has
a text.
"""

from __future__ import annotations

import codecs

from ...protocol.inference import InferTask
from ...protocol.token_ids import read_token_ids

END = 256
VOCABULARY = 257
_MESSAGE_SEPARATOR = "\n\n"


def encode_prompt(task: InferTask, index: int) -> tuple[int, ...]:
    """Tokenize prompt `index`: its messages separated by blank lines, followed by any response prefix."""
    if task.tokenized:
        return read_token_ids(task, index, VOCABULARY)
    return tuple((_MESSAGE_SEPARATOR.join(turn.text for turn in task.dialogue(index)) + task.begun).encode())


def spell(token: int) -> bytes:
    """Return a token's bytes, which are empty for the end token."""
    return b"" if token == END else bytes([token])


class TextStream:
    """Decodes token bytes incrementally. The pieces concatenate to the same text as decoding all bytes together."""

    def __init__(self) -> None:
        self._decoder = codecs.getincrementaldecoder("utf-8")("replace")

    def push(self, data: bytes, *, last: bool = False) -> str:
        """Return the text that `data` completes. An incomplete character is buffered unless `last` is set."""
        return self._decoder.decode(data, last)
