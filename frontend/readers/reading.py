"""The options for reading a source."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from .pictures import Size
from .text import WINDOW

if TYPE_CHECKING:
    from .chat_examples import RecordFormat
    from .chat_template import ChatTokenizer


@dataclass(frozen=True, slots=True)
class Reading:
    """How a source is to be read, where it leaves a choice."""

    keep: Sequence[str] | None = None  # columns of a table; None for all
    window: int = WINDOW  # tokens of one example of a text
    size: Size | None = None  # height and width that all pictures get; None when they are alike
    tokenizer: ChatTokenizer | str | None = None  # for conversations; a text is the folder of one of transformers
    length: int | None = None  # tokens of one conversation, where longer ones are cut; None for the longest
    pad_to_length: bool = True  # otherwise conversations are padded to the longest one
    record_format: RecordFormat | None = None  # None for conversations and plain texts
    categorical: Sequence[str] = ()  # columns of a table that hold class names, even if those look like numbers
    learnt: str | None = None  # the column that is to be learnt, if that is known
