"""A cheating worker that delivers correct completions but bills more tokens than they contain.

A node bills the token counts that its model reports, and stores the same result for the buyer and the jurors. The
cheater's model therefore inflates the counts, and its store restores the true ones.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any, cast

import msgspec

from ...protocol.envelope import codec
from ...protocol.errors import RemoteError
from ...protocol.evidence.replies import Replies, open_replies
from ...protocol.ports.machine import Blobs, Store
from ...scheduler.node import Ports
from ..world.answers import PROMPT_TOKENS


class UnpaddingStore:
    """A store wrapper that resets each completion's prompt token count to its true value."""

    def __init__(self, inner: Blobs) -> None:
        self._inner = inner

    def __getattr__(self, name: str) -> Any:
        return getattr(self._inner, name)

    def namespace(self, *arguments: Any) -> UnpaddingStore:
        return UnpaddingStore(cast(Store, self._inner).namespace(*arguments))

    async def put(self, source: Any, *, until_ms: int) -> str:
        try:
            replies = open_replies(source) if isinstance(source, bytes) else ()
        except RemoteError:  # The blob is a training result, not a list of completions.
            replies = ()
        corrected = tuple(msgspec.structs.replace(reply, prompt_tokens=PROMPT_TOKENS) for reply in replies)
        return await self._inner.put(
            codec.encode(Replies(replies=corrected)) if corrected else source, until_ms=until_ms
        )


def deliver_unpadded(ports: Ports) -> Ports:
    return replace(ports, store=cast(Store, UnpaddingStore(ports.store)))
