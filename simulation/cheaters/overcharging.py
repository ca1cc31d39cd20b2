"""A worker that delivers true answers, and charges for more tokens than they have.

A node counts the tokens of the result that its model hands it, and stores that result for buyer and jurors. So the
cheater's model pads its answers, and its store takes the padding out again.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any, cast

import msgspec

from ...protocol.envelope import codec
from ...protocol.errors import RemoteError
from ...protocol.evidence.replies import Replies, open_replies
from ...protocol.ports.machine import Store
from ...scheduler.node import Ports
from ..world.answers import PROMPT_TOKENS


class UnpaddingStore:
    """Stores answers with the true length of their prompts."""

    def __init__(self, inner: Store) -> None:
        self._inner = inner

    def __getattr__(self, name: str) -> Any:
        return getattr(self._inner, name)

    async def put(self, source: Any, *, until_ms: int) -> str:
        try:
            replies = open_replies(source) if isinstance(source, bytes) else ()
        except RemoteError:  # the result of a training
            replies = ()
        true = tuple(msgspec.structs.replace(reply, prompt_tokens=PROMPT_TOKENS) for reply in replies)
        return await self._inner.put(codec.encode(Replies(replies=true)) if true else source, until_ms=until_ms)


def deliver_unpadded(ports: Ports) -> Ports:
    return replace(ports, store=cast(Store, UnpaddingStore(ports.store)))
