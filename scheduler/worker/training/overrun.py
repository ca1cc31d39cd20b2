"""Notices work that costs far more than its bid, so that the worker can stop and claim what it has done.

The trial sees the first step only. Later ones can be many times slower, for example when a model's numbers become
subnormal, which CPUs compute slowly. Flushing those to zero is no solution: an order could amplify the difference
between a CPU that flushes and a GPU that does not, and cost an honest worker its deposit.
"""

from __future__ import annotations

from collections.abc import Callable

import trio

from ....protocol.limits.trade import LONG_STEP_MFLOP, LONG_STEP_UNITS, REFERENCE_MFLOP_PER_S
from ....protocol.limits.verification import OVERRUN_CHECK_S, OVERRUN_MIN_S, OVERRUN_TIMES


async def wait_for_overrun(
    unit_s: float,
    units: int,
    reached: Callable[[], int],
    evaluated_units: Callable[[], int] = lambda: 0,
    *,
    has_long_steps: bool = False,
) -> str:
    """Wait until the work is far slower than its bid, and return a message that says so.

    Each unit may take OVERRUN_TIMES its bid time `unit_s`, and the work may fall OVERRUN_MIN_S behind that rate.
    Loading is not counted, and fast steps earn no credit for later slow ones.

    During an evaluation, `evaluated_units` returns the number of steps whose price includes it, and it may take
    OVERRUN_TIMES as long as those steps. If the order `has_long_steps`, its price includes them, so the work may fall
    behind by one such step more.
    """
    behind_s = 0.0
    stalled_s = 0.0
    done = 0
    longest_s = LONG_STEP_UNITS * unit_s + LONG_STEP_MFLOP / REFERENCE_MFLOP_PER_S if has_long_steps else unit_s
    while behind_s <= OVERRUN_MIN_S + OVERRUN_TIMES * longest_s:
        await trio.sleep(OVERRUN_CHECK_S)
        previously_done = done
        done = reached()
        stalled_s = stalled_s + OVERRUN_CHECK_S if done == previously_done else 0.0
        if 0 < stalled_s <= OVERRUN_TIMES * unit_s * evaluated_units():
            continue
        paid_s = OVERRUN_TIMES * unit_s * (done - previously_done)
        # after the last step only the validation is left, and a process that starts over has not been slow
        behind_s = max(0.0, behind_s + OVERRUN_CHECK_S - paid_s) if 0 < previously_done <= done < units else 0.0
    return f"steps take more than {OVERRUN_TIMES} times the {1_000 * unit_s:.0f} ms that the price pays for"
