"""Waits for the `finalized` commitment, about 32 slots after `confirmed`, before a payment is reported as final."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

import trio

from ...protocol.errors import ChainUnreachable, NotFinalYet
from ..limits import FINALIZE_POLL_S, FINALIZE_TIMEOUT_S
from .rpc import Rpc


async def wait_until_final(rpc: Rpc, signature: str = "", *, waiting: Callable[[], None] = lambda: None) -> None:
    """Return when the transaction `signature`, or else all that `rpc` has seen so far, is as final as the policy asks.

    `waiting` is called once if that takes time. Raises NotFinalYet after FINALIZE_TIMEOUT_S.
    """
    if rpc.policy.commitment != "finalized":
        return
    slot = rpc.seen_slot
    has_notified = False
    with trio.move_on_after(FINALIZE_TIMEOUT_S):
        while True:
            with suppress(ChainUnreachable):
                if await _is_final(rpc, signature) if signature else await rpc.finalized_slot() >= slot:
                    return
            if not has_notified:
                has_notified = True
                waiting()
            await trio.sleep(FINALIZE_POLL_S)
    subject = f"transaction {signature}" if signature else f"slot {slot}"
    raise NotFinalYet(f"{subject} is confirmed but not final yet, after {FINALIZE_TIMEOUT_S:.0f} s: do not pay again")


async def _is_final(rpc: Rpc, signature: str) -> bool:
    status = await rpc.status(signature)
    return status is not None and status.level == "finalized"
