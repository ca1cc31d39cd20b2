"""How much of this machine others use than a node and all that it has started.

What runs with lower priority does not count, whoever has started it: it makes room by itself, as backups do, and as our
own workers do.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Collection
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import psutil

from .gpus import used_by_others


class Usage(NamedTuple):
    """`cores` of the processor that were busy, and the share of a graphics card."""

    cores: float
    card: float


class ForeignUsage:
    """Looks at this machine time and again. `card`: see `used_by_others`."""

    def __init__(self, card: Callable[[Collection[int], int], float] = used_by_others) -> None:
        self._us = psutil.Process()
        self._card = card
        self._looked_s = time.monotonic()
        self._looked_us = _unix_us()
        self._spent_s, self._ours_s = _spent_s(), self._spent_by_us()

    def look(self) -> Usage:
        """Since the last look, or the start. It blocks for some milliseconds."""
        now_s = time.monotonic()
        now_us = _unix_us()
        spent_s = _spent_s()
        ours_s = self._spent_by_us()
        ours = sum(spent - self._ours_s.get(process, 0.0) for process, spent in ours_s.items())
        cores = max(0.0, spent_s - self._spent_s - ours) / max(1e-3, now_s - self._looked_s)
        card = self._card(ours_s, self._looked_us)
        self._looked_s = now_s
        self._looked_us = now_us
        self._spent_s = spent_s
        self._ours_s = ours_s
        return Usage(cores, card)

    def _spent_by_us(self) -> dict[int, float]:
        """The same as `_spent_s`, for each process of ours."""
        found = dict[int, float]()
        for process in (self._us, *self._us.children(recursive=True)):
            try:
                times = process.cpu_times()
                found[process.pid] = times.system + (times.user if process.nice() <= 0 else 0.0)
            except psutil.NoSuchProcess:
                continue
        return found


def family_memory_bytes(exact_above: int = 0) -> int:
    """The RAM of this process and all that it has started, without mapped files, which the kernel can take back.

    A quick figure counts the pages that forked workers share once for each. Only above `exact_above` is that corrected.
    """
    us = psutil.Process()
    quick = dict[int, int]()
    for process in (us, *us.children(recursive=True)):
        with suppress(psutil.Error):
            memory = process.memory_info()
            quick[process.pid] = memory.rss - memory.shared
    if sum(quick.values()) > exact_above:
        for pid in quick:
            with suppress(OSError):
                if found := re.search(r"Pss_Anon:\s+(\d+)", Path(f"/proc/{pid}/smaps_rollup").read_text()):
                    quick[pid] = 1_024 * int(found[1])
    return sum(quick.values())


def _spent_s() -> float:
    """Seconds of the processor since it was started, without those of low priority."""
    times = psutil.cpu_times()
    return times.user + times.system


def _unix_us() -> int:
    return time.time_ns() // 1_000
