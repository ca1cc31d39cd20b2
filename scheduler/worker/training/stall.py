"""Notices a job whose process has frozen, as in a deadlock or a driver call that never returns.

No fixed limit suits all steps, since a game or a weak machine may slow one down. So a job is compared with itself: it
has stalled if it takes many times longer for a step than it has ever taken in this process. Loading, evaluating
and saving have no such measure, so the executor watches the process's CPU time instead (`sandbox/pipes.py`).
"""

from __future__ import annotations

from collections.abc import Callable

import trio

from ....protocol.errors import ExecutionFailed
from ....protocol.limits.verification import OVERRUN_CHECK_S, STALL_MIN_S, STALL_SHOWN_SHARE, STALL_TIMES


class Stalled(ExecutionFailed):
    """A job's process has stopped making progress. Like any fault, this restarts it from its checkpoint."""


async def wait_for_stall(
    reached: Callable[[], int], patience: int, on_overdue: Callable[[bool], None] = lambda is_overdue: None
) -> float:
    """Wait until the steps have stalled, and return the seconds since the last one.

    `reached` returns the number of completed steps, or 0 while none is expected. `patience` multiplies the limit. Only
    checks are counted as time, so a machine that was suspended has not stalled. `on_overdue` is told at each check
    whether STALL_SHOWN_SHARE of the limit has passed.
    """
    done = 0
    waited_s = 0.0
    startup_s = 0.0  # The time until the first report, which stands in for `longest_s` until there is a second.
    longest_s = 0.0
    while waited_s < (limit_s := patience * max(STALL_MIN_S, STALL_TIMES * (longest_s or startup_s))):
        on_overdue(waited_s >= STALL_SHOWN_SHARE * limit_s)
        await trio.sleep(OVERRUN_CHECK_S)
        previously_done = done
        done = reached()
        if not previously_done:
            startup_s += OVERRUN_CHECK_S
        if done and done == previously_done:
            waited_s += OVERRUN_CHECK_S
            continue
        if done and previously_done:
            longest_s = max(longest_s, waited_s + OVERRUN_CHECK_S)
        waited_s = 0.0
    return waited_s
