"""The error for a request whose nodes are all busy or paused, which says until when."""

from __future__ import annotations

import math
from collections.abc import Iterable

from ....common.text import clock_text, plain
from ....protocol.errors import TransientError
from ....protocol.messages.trade import NoBid


class NodesBusy(TransientError):
    """The nodes that could serve a model are busy or paused. `wait_s` is None if they name no end."""

    def __init__(self, message: str, wait_s: int | None = None) -> None:
        self.wait_s = wait_s
        super().__init__(message)


def busy_error(model: str, declines: Iterable[NoBid], now_ms: int) -> NodesBusy:
    """Return the error that names the earliest end among the declines of one or more nodes."""
    decline = min(declines, key=lambda decline: decline.wait_s or math.inf)
    wait_s = decline.wait_s
    state = f"busy until about {clock_text(now_ms + 1_000 * wait_s, now_ms)}" if wait_s else "unavailable"
    return NodesBusy(plain(f"every node that can serve {model} is {state}: {decline.hint}"), wait_s or None)
