"""Asks a contract's worker why it reports no new step: the job waits, or the worker is between two steps."""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass, field

import trio

from ....protocol.limits.deal import ALIVE_INTERVAL_S
from ....protocol.limits.job import QUEUE_POLL_S
from ....protocol.messages.queue import QueueEntry
from ...contract.watcher import backoff
from ..log.delays import TASK, Delay
from ..queues import ask_queue
from .monitor import WorkerMonitor


def delay_of(entry: QueueEntry, sent_at_ms: int, now_ms: int) -> Delay | None:
    """Return the delay that a worker reports, with its times moved to our clock."""
    if entry.state not in ("uploading", "queued", "downloading", "paused"):
        return None
    return Delay(
        state="downloading" if entry.state == "downloading" else "paused" if entry.state == "paused" else "queued",
        heard_at_ms=now_ms,
        position=entry.position,
        starts_at_ms=None if entry.starts_at_ms is None else now_ms + max(0, entry.starts_at_ms - sent_at_ms),
        done_bytes=entry.downloaded_bytes,
        total_bytes=entry.download_bytes,
        bytes_per_s=entry.bytes_per_s,
        reason=entry.reason,
    )


@dataclass(slots=True)
class QueueWatch:
    """Follows one job in its worker's queue. `delay` starts as the last one that is known."""

    monitor: WorkerMonitor
    on_delay: Callable[[Delay | None], None]
    delay: Delay | None = None
    state: str = ""  # The latest that the worker has reported.
    has_computed: bool = False
    closed_entry: QueueEntry | None = None  # It says why the worker has closed the contract.
    _step: int = 0
    _step_s: float = -math.inf
    _task: str = ""
    _shown_s: float = field(default_factory=trio.current_time)  # When the user last got a sign of life.
    _promised_ms: int = 0  # The start that the worker stated first.

    @property
    def awaits_first_turn(self) -> bool:
        return self.delay is not None and self.delay.state != "paused" and not self.has_computed

    @property
    def expected_wait_ms(self) -> int:
        """The wait of a queued job. If its start is overdue or unknown, it is expected to wait as long again."""
        delay = self.delay
        if delay is None or delay.state != "queued" or self.has_computed or not self._promised_ms:
            return 0
        return max(0, (delay.starts_at_ms or 0) - delay.heard_at_ms, delay.heard_at_ms - self._promised_ms)

    def on_progress(self, step: int) -> None:
        """Record a progress report. A worker that makes new steps is not late, however slow they are."""
        self._shown_s = trio.current_time()
        if step > self._step:
            self._set_task("")
            if self.awaits_first_turn or (self.delay is not None and self._step):
                self._set_delay(None)
            self._step = step
            self._step_s = trio.current_time()
            self.has_computed = True
            self.monitor.excuse()

    async def run(self) -> None:
        """Ask the worker whenever it has not reported a new step for a while, until cancelled."""
        for delay_s in backoff(QUEUE_POLL_S):
            await trio.sleep(delay_s)
            if trio.current_time() - self._step_s >= delay_s:
                await self.refresh(is_trusted=self.monitor.chain.party.policy.waits_for_peers)

    async def refresh(self, *, is_trusted: bool = True) -> bool:
        """Ask the worker now, and return whether it knows the job. An untrusted answer is only shown."""
        monitor = self.monitor
        wire = monitor.chain.party.wire
        step = self._step
        queue = await ask_queue(wire, monitor.worker, monitor.job)
        if queue is None or (entry := next((item for item in queue.entries if item.job == monitor.job), None)) is None:
            return False
        self.state = entry.state
        if entry.state == "closed":
            self.closed_entry = entry
        elif step == self._step and not is_trusted:
            self._set_task({"running": entry.reason, "paused": f"paused: {entry.reason}"}.get(entry.state, ""))
        elif step == self._step:  # Otherwise a progress report has overtaken this answer.
            monitor.record_message()
            self.has_computed |= bool(entry.progress_ppm)
            self._set_delay(delay_of(entry, queue.sent_at_ms, wire.clock.unix_ms()))
            self._set_task(entry.reason if entry.state == "running" else "")
        return True

    def _set_task(self, task: str) -> None:
        if task != self._task or (self.delay is None and trio.current_time() > self._shown_s + 1.5 * ALIVE_INTERVAL_S):
            self._task = task
            self._shown_s = trio.current_time()
            self.monitor.chain.reached(self.monitor.job, TASK, task)

    def _set_delay(self, delay: Delay | None) -> None:
        self.delay = delay
        if delay is not None:
            self.monitor.excuse()
            if delay.state == "queued":
                self._promised_ms = self._promised_ms or delay.starts_at_ms or delay.heard_at_ms
        self.on_delay(delay)
