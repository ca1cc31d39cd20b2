"""Recognizes that no node can take a conversation for a while, and says until when."""

from __future__ import annotations

from collections.abc import Iterable

from ....common.text import clock_text, plain
from ....protocol.errors import TransientError
from ....protocol.messages.trade import NoBid, Reason
from ....protocol.phrases.hints import split_wait


class NodesBusy(TransientError):
    """The nodes that could serve a model are training or paused. `wait_s` is None if they name no end."""

    def __init__(self, message: str, wait_s: int | None = None) -> None:
        self.wait_s = wait_s
        super().__init__(message)


def is_long_wait(decline: NoBid) -> bool:
    """Return whether a node is paused or has a long job. A node that is busy with other chats bids again soon."""
    has_end = split_wait(decline.hint)[1] is not None
    return decline.reason == Reason.DRAINING or (decline.reason == Reason.BUSY and has_end)


def busy_error(model: str, hints: Iterable[str], now_ms: int) -> NodesBusy:
    """Return the error that names the earliest end among the hints of one or more nodes."""
    cause, wait_s = min(map(split_wait, hints), key=lambda entry: (entry[1] is None, entry[1] or 0))
    state = "unavailable" if wait_s is None else f"busy until about {clock_text(now_ms + 1_000 * wait_s, now_ms)}"
    return NodesBusy(plain(f"every node that can serve {model} is {state}: {cause}"), wait_s)
