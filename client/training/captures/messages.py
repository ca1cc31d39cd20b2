"""Records the notes and warnings of a capture, so that a run which skips the capture shows them too."""

from __future__ import annotations

import warnings
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Literal

import msgspec

from ....common.screen import listening_to_notes, print_notes
from ....prepare.datasets.notes import DataWarning

_OWN_FILE = "cyxnode"  # the file name that our warnings give in place of a source line
_PACKAGE = Path(__file__).parents[3]


class Message(msgspec.Struct, frozen=True):
    kind: Literal["note", "warning", "data warning"]
    text: str


@contextmanager
def recording_messages() -> Iterator[list[Message]]:
    """Yield a list that collects cyxnode's messages, also those that the user's filters hide. All show as usual."""
    messages: list[Message] = []
    user_filters = list(warnings.filters)
    show = warnings.showwarning

    def record(message: Warning | str, category: type[Warning], filename: str, lineno: int, *rest: Any) -> None:
        if filename == _OWN_FILE or Path(filename).is_relative_to(_PACKAGE / "prepare"):
            messages.append(Message("data warning" if category is DataWarning else "warning", str(message)))
        if filename != _OWN_FILE:  # It has passed the user's filters already.
            show(message, category, filename, lineno, *rest)
            return
        with warnings.catch_warnings():
            warnings.filters = user_filters
            warnings.showwarning = show
            warnings.warn_explicit(message, category, filename, lineno)

    with warnings.catch_warnings(), listening_to_notes(lambda note: messages.append(Message("note", note))):
        warnings.filterwarnings("always", module=rf"{_OWN_FILE}\Z")
        warnings.showwarning = record  # type: ignore[assignment]
        yield messages


def show_messages(messages: Iterable[Message]) -> None:
    for message in messages:
        if message.kind == "note":
            print_notes([message.text])
        else:
            category = DataWarning if message.kind == "data warning" else UserWarning
            warnings.warn_explicit(message.text, category, _OWN_FILE, 0)
