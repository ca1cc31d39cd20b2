"""Reports a contract's progress and metrics to its buyer. Other members learn only how far it is.

The reports also serve as the worker's keepalive. An unreachable buyer does not slow the work, because only the latest
state is sent and the work never waits for it.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field

import trio
from msgspec import UNSET

from ....protocol.causes import shortened
from ....protocol.contract.accounts import Contract
from ....protocol.envelope.gossip import job_topic
from ....protocol.errors import CyxError, NotReady, Refusal, TransientError
from ....protocol.limits.compute import LEARNING_RATE_NANO_MAX
from ....protocol.limits.deal import ALIVE_INTERVAL_S, MOMENTS_MAX, PROGRESS_MIN_INTERVAL_S, REPORT_S
from ....protocol.limits.shared import MICRO, STATUS_DIGEST_INTERVAL_MS
from ....protocol.messages.deal import Moment, Progress, PublicProgress, Update
from ....protocol.messages.fields import COUNT_MAX
from ....protocol.order import ClaimedOrder, TrainOrder
from ....protocol.ports.compute import BatchDone, WorkDone
from ....protocol.retry import NODE_DELAYS_S, retry
from ....protocol.units import base58
from ...contract.step_timer import StepTimer
from ...contract.watcher import ContractWatcher, log
from ...wire.protocols import PROGRESS, UPDATE
from ...wire.supervision import plain_nursery

NO_PROGRESS = Moment(progress_ppm=0, step=0, epoch=0, batch_micro=(), validation_micro=(), learning_rate_nano=0)


def _clamp(count: int, maximum: int = COUNT_MAX) -> int:
    """Clamp a value to a message field's range. Peers would reject an invalid message and ban us from gossip."""
    return max(0, min(count, maximum))


@dataclass(slots=True)
class ProgressReporter:
    """Sends the progress reports of one contract, across all its instalments."""

    chain: ContractWatcher
    contract: Contract
    order: ClaimedOrder
    metric_names: tuple[str, ...] = ()  # Set after the first training step.
    is_buyer_following: bool = False  # Whether the buyer was there for the latest report.
    latest: Moment = NO_PROGRESS  # The job's overall progress, including earlier contracts.
    _delivered: Moment = NO_PROGRESS  # The latest progress that the buyer received.
    _timer: StepTimer = field(default_factory=StepTimer)
    _earlier_ms: int = 0  # Training time of the previous instalments.
    _epoch_ends: list[Moment] = field(default_factory=list)  # Epoch ends not yet delivered to the buyer.
    _explanation: Update | None = None  # Why the contract waits.
    _fault: Update | None = None
    _has_warned: bool = False  # The buyer is told once that its model has stopped learning.
    _is_explained: bool = True  # Whether the buyer's current process has presumably received that.
    _progressed: trio.Event = field(default_factory=trio.Event)
    _changed: trio.Event = field(default_factory=trio.Event)
    _update_lock: trio.Lock = field(default_factory=trio.Lock)

    def begin_instalment(self) -> None:
        self._earlier_ms = self.latest.elapsed_ms or 0
        self._timer.restart()

    def emit(self, event: BatchDone) -> None:
        """Record a finished batch, and wake the task that reports to the buyer."""
        units = self.order.before + self.order.units
        step = _clamp(event.step)
        if step and not self.latest.step:  # After resuming from a checkpoint, this is not step 1.
            log.info("first progress", job=base58(self.contract.job), step=step)
        latest = self.latest = Moment(
            progress_ppm=MICRO * min(step, units) // units,
            step=step,
            epoch=_clamp(event.epoch),
            batch_micro=event.metrics_micro,
            validation_micro=event.validation_micro or (),
            learning_rate_nano=_clamp(event.learning_rate_nano, LEARNING_RATE_NANO_MAX),
            epoch_micro=event.epoch_micro or UNSET,
            elapsed_ms=_clamp(self._earlier_ms + event.elapsed_ms) or UNSET,
        )
        self._timer.add(event)
        self.metric_names = self.metric_names or event.metric_names
        if event.validation_micro is not None:  # A later report for the same step replaces the earlier one.
            self._epoch_ends = [*(moment for moment in self._epoch_ends if moment.step < step), latest]
            if len(self._epoch_ends) == MOMENTS_MAX:
                del self._epoch_ends[::2]
        if event.warning and not self._has_warned:
            self._has_warned = True
            self.report_fault(event.warning)
        self._progressed.set()

    @property
    def step_time_us(self) -> int:
        return _clamp(self._timer.step_time_us)

    def reached(self) -> int:
        """Return the number of units completed under this contract."""
        return max(0, self.latest.step - self.order.before)

    def evaluated_units(self) -> int:
        """Return the order's `eval_steps` while a periodic evaluation is pending, or else 0."""
        interval = self.order.eval_steps if isinstance(self.order, TrainOrder) else 0
        return interval if interval and self.latest.step % interval == 0 and not self.latest.validation_micro else 0

    def final_micro(self, done: WorkDone, total: int) -> dict[str, int]:
        """Return the metrics at the last step: those of the validation set, or else the epoch's means."""
        values = self.latest.validation_micro or self.latest.epoch_micro or ()
        return dict(zip(done.metric_names, values, strict=False)) if self.reached() == total else {}

    async def run(self, units_left: Callable[[], int]) -> None:
        """Send reports to the buyer and to the job's watchers until cancelled."""
        async with plain_nursery() as nursery:
            nursery.start_soon(self._report_to_buyer)
            nursery.start_soon(self._report_to_watchers, units_left)
            nursery.start_soon(self._report_changes)

    async def _report_to_watchers(self, units_left: Callable[[], int]) -> None:
        wire = self.chain.party.wire
        job = self.contract.job
        while True:
            await trio.sleep(STATUS_DIGEST_INTERVAL_MS / 1_000)
            ends_in_ms = self.step_time_us * units_left() // 1_000 if self.step_time_us else None
            progress = PublicProgress(job, wire.clock.unix_ms(), self.latest.progress_ppm, ends_in_ms)
            await wire.publish(job_topic(job), progress)

    async def _report_to_buyer(self) -> None:
        while True:
            await self._send_progress()
            await trio.sleep(PROGRESS_MIN_INTERVAL_S)
            with trio.move_on_after(ALIVE_INTERVAL_S - PROGRESS_MIN_INTERVAL_S):
                await self._progressed.wait()
            self._progressed = trio.Event()

    async def _send_progress(self) -> None:
        """Send one report to the buyer. It is not retried, since the next report includes whatever was lost."""
        wire = self.chain.party.wire
        buyer = self.contract.requester
        epoch_ends = tuple(self._epoch_ends)
        latest = self.latest
        moments = epoch_ends if epoch_ends and epoch_ends[-1].step == latest.step else (*epoch_ends, latest)
        progress = Progress(self.contract.job, self.step_time_us, moments)
        raw = wire.seal(progress)
        self.chain.emit(self.contract.job, progress)
        try:
            await wire.transport.request(buyer, PROGRESS, raw, timeout_s=REPORT_S)
        except CyxError as error:
            log.info("could not send a progress report to the buyer", job=base58(self.contract.job), cause=str(error))
            self._is_explained = False
            self.is_buyer_following = isinstance(error, NotReady)
        else:
            self.is_buyer_following = True
            if (self._explanation or self._fault) and not self._is_explained:
                self.announce_change()
            self._delivered = latest
            self._epoch_ends = [moment for moment in self._epoch_ends if moment not in epoch_ends]

    def announce_change(self) -> None:
        """Notify the buyer in the background that the contract has changed on the chain."""
        self._changed.set()

    def set_explanation(self, reason: str, opinions: tuple[bytes, ...]) -> None:
        """Tell the buyer why the contract waits, now and whenever it comes back. An empty reason ends the wait."""
        self._explanation = Update(self.contract.job, shortened(reason), opinions) if reason else None
        self.announce_change()

    def report_fault(self, reason: str) -> None:
        """Tell the buyer once what has interrupted or spoilt the work, now or when it is back."""
        self._fault = Update(self.contract.job, shortened(reason))
        self.announce_change()

    async def _report_changes(self) -> None:
        while True:
            await self._changed.wait()
            self._changed = trio.Event()
            self._is_explained = True
            try:
                async with self._update_lock:
                    fault = self._fault
                    await self._send_update(fault or self._explanation or Update(self.contract.job))
                if self._fault is fault:  # Another one may have been reported meanwhile.
                    self._fault = None
            except TransientError:
                self._is_explained = False

    async def explain(self, reason: str, opinions: tuple[bytes, ...]) -> None:
        """Tell the buyer why the contract is about to be closed, with the jurors' signed opinions."""
        wire = self.chain.party.wire
        update = Update(self.contract.job, shortened(reason), opinions)
        self._explanation = self._fault = None  # The buyer takes the last reason that it hears for the cause.
        with trio.move_on_after(REPORT_S):
            async with self._update_lock:  # This waits for an update that is on its way.
                pass
        with suppress(CyxError):  # a worker may give up before its buyer has seen it start
            await wire.deliver(self.contract.requester, UPDATE, wire.seal(update), within_s=REPORT_S)

    async def report_end(self) -> None:
        """Tell the buyer that the contract is closed.

        If all retries fail, the claim stays in the journal, and the buyer fetches it when it is back online.
        """
        try:
            await retry(lambda: self._send_update(Update(self.contract.job)), NODE_DELAYS_S, trio.sleep)
        except TransientError as error:
            log.info("completion report queued", job=base58(self.contract.job), cause=str(error))
            self.chain.reached(self.contract.job, "report queued", "the buyer is offline, and fetches the result later")
            self.chain.party.counts["reports_queued"] += 1

    async def _send_update(self, update: Update) -> None:
        """Send an update, preceded by any undelivered progress so that the buyer has the result's metrics.

        Raises TransientError if the update should be retried.
        """
        wire = self.chain.party.wire
        if self.latest != self._delivered:
            await self._send_progress()
        try:
            await wire.transport.request(self.contract.requester, UPDATE, wire.seal(update), timeout_s=REPORT_S)
        except CyxError as error:
            if not isinstance(error, Refusal) or isinstance(error, NotReady):
                raise TransientError(str(error)) from None
