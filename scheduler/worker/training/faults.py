"""Decides how a job goes on after a fault of the machine, in its trial or later.

A shortage of disk or memory is waited for. A device error leads to the next plainer mode, and so do FAILURES_MAX kills.
FAILURES_MAX failures in the plainest mode end the job. Failures count only until the job gets further than before.

Resetting the count at each new checkpoint would not do: a device error discards the checkpoints, so an error at one
fixed step would repeat for ever.

A killed process continues from the last checkpoint. In a group, the worker itself kills a process that makes no step
for two minutes and for 20 times its longest step, or that is silent and uses no CPU for three minutes, and allows it
ten times as long next time. A process that spins outside its steps is not noticed. During a shortage, the node does not
bid.

Unclaimed work that cannot be replayed, as after a driver update, is computed again. An open claim that cannot be
replayed is lost after its judging time. In a group it counts as refused, so that the buyer can still accept the work.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Literal

import trio

from ....protocol.errors import (
    DeviceBusy,
    DeviceFailed,
    DiskFull,
    ExecutionFailed,
    OrderAtFault,
    SlotLost,
    TransientError,
)
from ....protocol.limits.deal import FAILURES_MAX, SHORTAGE_BACKOFF_S
from ....protocol.ports.compute import ComputeMode
from ....protocol.units import JobId, base58
from ...contract.watcher import backoff, log

_RETRIES = {
    ComputeMode.NO_GRAPHS: "trying again without CUDA graphs",
    ComputeMode.PLAIN: "trying again in the plain mode, without CUDA graphs, fused attention or custom kernels",
}


def is_fault(error: Exception) -> bool:
    """Return whether an error lies with this machine, so that the same order may succeed later."""
    return isinstance(error, ExecutionFailed | DiskFull | TransientError) and not isinstance(error, OrderAtFault)


def is_device_error(error: Exception) -> bool:
    """Return whether the device itself has failed, so that its latest results may be wrong too."""
    return isinstance(error, DeviceFailed) and not isinstance(error, DeviceBusy | SlotLost)


async def when_disk_has_room(write: Callable[[], None]) -> None:
    for delay_s in backoff(SHORTAGE_BACKOFF_S):
        try:
            return write()
        except DiskFull:
            await trio.sleep(delay_s)


class Faults:
    """One job's compute mode and recent failures. `error` is the fault that the job has not overcome yet."""

    def __init__(self, job: JobId, mode: ComputeMode, retry_delays_s: tuple[float, ...]) -> None:
        self._job = job
        self._retry_delays_s = retry_delays_s
        self.mode = mode
        self.error: Exception | None = None
        self.reason = ""
        self.retry_at_s = 0.0
        self._failed_modes = list[ComputeMode]()
        self._shortage_delays_s = backoff(SHORTAGE_BACKOFF_S)

    @property
    def waits_for(self) -> Literal["", "disk", "memory"]:
        return "disk" if isinstance(self.error, DiskFull) else "memory" if isinstance(self.error, DeviceBusy) else ""

    @property
    def shortage(self) -> str:
        """Why the job waits for disk or memory, or an empty string."""
        return self.reason if self.waits_for else ""

    @property
    def is_exhausted(self) -> bool:
        return self._failed_modes.count(ComputeMode.PLAIN) >= FAILURES_MAX

    def record(self, error: Exception) -> None:
        """Choose the time and the mode of the next attempt, and tell the node's owner."""
        was_short = bool(self.shortage)
        if isinstance(error, DiskFull | DeviceBusy):
            delay_s = next(self._shortage_delays_s)
            remedy = "waiting for disk space" if isinstance(error, DiskFull) else "waiting for free memory"
        else:
            self._failed_modes.append(self.mode)
            delay_s = self._retry_delays_s[: len(self._failed_modes)][-1]
            remedy = "every attempt has failed" if self.is_exhausted else "trying again"
            has_mode_failed = is_device_error(error) or self._failed_modes.count(self.mode) >= FAILURES_MAX
            if has_mode_failed and self.mode < ComputeMode.PLAIN:
                self.mode = ComputeMode(self.mode + 1)
                remedy = _RETRIES[self.mode]
        self.error = error
        self.reason = f"{remedy}: {error}"
        self.retry_at_s = trio.current_time() + delay_s
        if not (was_short and self.shortage):
            log.warning("job interrupted", job=base58(self._job), cause=self.reason)

    def record_progress(self) -> None:
        """Forget the failures so far. The mode stays."""
        self._failed_modes.clear()
        self._shortage_delays_s = backoff(SHORTAGE_BACKOFF_S)
