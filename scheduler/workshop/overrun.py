"""Notices work that costs far more than its bid, so that the worker can stop and claim what it has done.

The trial sees the first step only. Later ones can be many times slower, for example when a model's numbers become
subnormal, which CPUs compute slowly. Flushing those to zero is no cure: an order could amplify the difference between
a CPU that flushes and a GPU that does not, and have an honest worker slashed.
"""

from __future__ import annotations

from collections.abc import Callable

import trio

from ...protocol.contract.accounts import Terms
from ...protocol.evidence.ranking import bid_s
from ...protocol.limits.verification import OVERRUN_CHECK_S, OVERRUN_LEAST_S, OVERRUN_TIMES


async def wait_for_overrun(terms: Terms, slot_ms: int, units: int, reached: Callable[[], int]) -> str:
    """Returns, with the reason, once the work has fallen OVERRUN_LEAST_S behind a pace of OVERRUN_TIMES the bid.

    Loading is not counted, and cheap steps build up no credit for expensive ones after them.
    """
    unit_s = max(1.0, bid_s(terms, slot_ms)) / units
    behind_s, done = 0.0, 0
    while behind_s <= OVERRUN_LEAST_S + OVERRUN_TIMES * unit_s:
        await trio.sleep(OVERRUN_CHECK_S)
        before, done = done, reached()
        paid_s = OVERRUN_TIMES * unit_s * (done - before)
        # after the last step only the validation is left, and a process that starts over has not been slow
        behind_s = max(0.0, behind_s + OVERRUN_CHECK_S - paid_s) if 0 < before <= done < units else 0.0
    return f"steps take more than {OVERRUN_TIMES} times the {1_000 * unit_s:.0f} ms that the price pays for"
