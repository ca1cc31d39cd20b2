"""The options for reading a source."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from .byte_windows import WINDOW
from .pictures import Size

if TYPE_CHECKING:
    from ..datasets.number_formats import TrainedFormats
    from .chat_examples import RecordFormat
    from .chat_template import ChatTokenizer


@dataclass(frozen=True, slots=True)
class ReadOptions:
    """Options that control how a source is read."""

    keep: Sequence[str] | None = None  # The table columns to read, or None for all.
    window: int = WINDOW  # The number of tokens per example of a plain text.
    size: Size | None = None  # The size to which images are resized. With None, they must all have one size.
    tokenizer: ChatTokenizer | str | None = None  # The tokenizer for conversations, or its folder.
    length: int | None = None  # The length in tokens at which conversations are truncated, if any.
    pad_to_length: bool = True  # otherwise conversations are padded to the longest one
    record_format: RecordFormat | None = None  # None for conversations and plain texts
    categorical: Sequence[str] = ()  # columns of a table that hold class names, even if those look like numbers
    target_column: str | None = None  # The name of the target column, if it is known.
    number_formats: TrainedFormats = field(default_factory=dict)  # The training data's, for a file that follows it.
    follows_image_paths: bool = True  # False for a Hugging Face dataset that the user's own code has not opened.
