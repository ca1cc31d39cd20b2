"""The options for reading a source."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from ...protocol.causes import shortened
from ...protocol.errors import LocalError
from .byte_windows import WINDOW
from .pictures import Size

if TYPE_CHECKING:
    from ..datasets.number_formats import TrainedFormats
    from .chat_examples import RecordFormat
    from .chat_template import ChatTokenizer

Adjust = Callable[[Any, Sequence[str], "ReadOptions"], "ReadOptions"]  # It gets a `TextTable` and the chosen names.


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
    earlier_classes: Sequence[str] = ()  # The columns whose texts were class names in an earlier file of a folder.
    # If this is set, a column that cannot be read is reported to it and left out, instead of being refused.
    on_bad_column: Callable[[str, LocalError], None] | None = None
    skips_empty_rows: bool = False  # Whether a table's rows without any value are left out, as for a training.
    keeps_digits: bool = False  # Whether a table's fractions and gaps become float64, to be scaled or stored.
    adjust: Adjust | None = None  # Chooses the options for typing a table's columns, once its cells are known.
    follows_image_paths: bool = True  # False for a Hugging Face dataset that the user's own code has not opened.

    def chosen_names(self, names: Sequence[str], source: str) -> dict[str, str]:
        """Map the names of a table's columns to read to those that they get. Raises LocalError if one is missing.

        A name in `keep` also finds the only column that differs from it just in case or outer spaces.
        """
        if self.keep is None:
            return {name: name for name in names}
        chosen = {name: name for name in set(names).intersection(self.keep)}
        for wanted in dict.fromkeys(name for name in self.keep if name not in chosen):
            matches = [name for name in names if name not in chosen and name.strip().lower() == wanted.strip().lower()]
            if len(matches) != 1:
                fix = f"it has {shortened(', '.join(filter(None, names)), 200)}"
                raise LocalError(f"has no column {wanted!r}", field=source, fix=fix)
            chosen[matches[0]] = wanted
        return {name: chosen[name] for name in names if name in chosen}

    def refuse_column(self, name: str, error: LocalError) -> None:
        """Report a column that cannot be read to `on_bad_column`, or else raise its error."""
        if self.on_bad_column is None:
            raise error from None
        self.on_bad_column(name, error)
