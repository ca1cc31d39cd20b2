"""Reports a contract's progress to its buyer and to watchers. The reports are also the worker's sign of life.

A buyer that cannot be reached costs the work nothing: only the newest state is sent, and the work never waits for it.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, field

import trio
from msgspec import UNSET

from ...protocol.causes import shortened
from ...protocol.contract.accounts import Contract
from ...protocol.envelope.gossip import job_topic
from ...protocol.errors import CyxError, NotReady, Refusal, TransientError
from ...protocol.limits.compute import LEARNING_RATE_NANO_MAX
from ...protocol.limits.deal import ALIVE_INTERVAL_S, MOMENTS_MAX, PROGRESS_LEAST_S, REPORT_S
from ...protocol.limits.shared import MICRO, STATUS_DIGEST_INTERVAL_MS
from ...protocol.messages.deal import Moment, Progress, Update
from ...protocol.messages.fields import COUNT_MAX
from ...protocol.order import TrainOrder
from ...protocol.ports.compute import BatchDone, WorkDone
from ...protocol.retry import NODE_DELAYS_S, retry
from ...protocol.units import base58
from ..contract.instalments import ClaimedOrder
from ..contract.watcher import ContractWatcher, log
from ..wire.protocols import PROGRESS, UPDATE
from ..wire.supervision import plain_nursery

NOTHING = Moment(progress_ppm=0, step=0, epoch=0, batch_micro=(), validation_micro=(), learning_rate_nano=0)


def _told(count: int, most: int = COUNT_MAX) -> int:
    """As much of it as a message can say: one that nobody takes would tell nothing, and have us banned for gossip."""
    return max(0, min(count, most))


@dataclass(slots=True)
class ProgressReporter:
    """For one contract, through all its instalments."""

    chain: ContractWatcher
    contract: Contract
    order: ClaimedOrder
    metric_names: tuple[str, ...] = ()  # of a training, once it has made a step
    _now: Moment = NOTHING  # how the work stands: of one that went on elsewhere, the whole
    _heard: Moment = NOTHING  # by the buyer
    _step_time_us: int = 0
    _earlier_ms: int = 0  # of training in the instalments before this one
    _ended: list[Moment] = field(default_factory=list)  # ends of epochs that the buyer has not heard of
    _evaluation: Moment | None = None  # the latest, until watchers have heard of it
    _news: trio.Event = field(default_factory=trio.Event)
    _changed: trio.Event = field(default_factory=trio.Event)

    def begin_instalment(self) -> None:
        self._earlier_ms = self._now.elapsed_ms or 0

    def emit(self, event: BatchDone) -> None:
        """The work has got this far."""
        units = self.order.before + self.order.units
        step = _told(event.step)
        if self._now is NOTHING:  # later than the first step where it goes on from a checkpoint
            log.info("first progress", job=base58(self.contract.job), step=step)
        now = self._now = Moment(
            progress_ppm=MICRO * min(step, units) // units, step=step, epoch=_told(event.epoch),
            batch_micro=event.metrics_micro, validation_micro=event.validation_micro or (),
            learning_rate_nano=_told(event.learning_rate_nano, LEARNING_RATE_NANO_MAX),
            epoch_micro=event.epoch_micro or UNSET, elapsed_ms=_told(self._earlier_ms + event.elapsed_ms) or UNSET,
        )  # fmt: skip
        self._step_time_us, self.metric_names = _told(event.step_time_us), self.metric_names or event.metric_names
        if event.validation_micro is not None:  # of one moment the last word counts
            self._ended = [*(one for one in self._ended if one.step < step), now]
            if len(self._ended) == MOMENTS_MAX:
                del self._ended[::2]
        if event.validation_micro:
            self._evaluation = now
        self._news.set()

    def reached(self) -> int:
        """Units of this contract that the work has told of."""
        return max(0, self._now.step - self.order.before)

    def evaluated_units(self) -> int:
        """The order's `eval_steps` while it waits for one of those evaluations; else 0."""
        every = self.order.eval_steps if isinstance(self.order, TrainOrder) else 0
        return every if every and self._now.step % every == 0 and not self._now.validation_micro else 0

    def final_micro(self, done: WorkDone, total: int) -> dict[str, int]:
        """A training's metrics at its last step: on the validation data, or without any as means over the epoch."""
        values = self._now.validation_micro or self._now.epoch_micro or ()
        return dict(zip(done.metric_names, values, strict=False)) if self.reached() == total else {}

    async def run(self) -> None:
        """Tell the buyer, and whoever watches the job; until cancelled."""
        async with plain_nursery() as nursery:
            nursery.start_soon(self._tell_buyer)
            nursery.start_soon(self._tell_watchers)
            nursery.start_soon(self._tell_changes)

    async def _tell_watchers(self) -> None:
        wire = self.chain.party.wire
        job = self.contract.job
        while True:
            await trio.sleep(STATUS_DIGEST_INTERVAL_MS / 1_000)
            evaluation = self._evaluation
            self._evaluation = None
            missed = () if evaluation is None or evaluation.step >= self._now.step else (evaluation,)
            await wire.publish(job_topic(job), self._progress(*missed, self._now))

    async def _tell_buyer(self) -> None:
        while True:
            await self._tell_progress()
            await trio.sleep(PROGRESS_LEAST_S)
            with trio.move_on_after(ALIVE_INTERVAL_S - PROGRESS_LEAST_S):
                await self._news.wait()
            self._news = trio.Event()

    def _progress(self, *moments: Moment) -> Progress:
        now_ms = self.chain.party.wire.clock.unix_ms()
        return Progress(job=self.contract.job, sent_at_ms=now_ms, step_time_us=self._step_time_us, moments=moments)

    async def _tell_progress(self) -> None:
        """The next report says it all again."""
        wire = self.chain.party.wire
        buyer = self.contract.requester
        ended = tuple(self._ended)
        now = self._now
        moments = ended if ended and ended[-1].step == now.step else (*ended, now)
        raw = wire.seal(progress := self._progress(*moments))
        self.chain.tell(self.contract.job, progress)
        try:
            await wire.transport.request(buyer, PROGRESS, raw, timeout_s=REPORT_S)
        except CyxError as error:
            log.info("could not send a progress report to the buyer", job=base58(self.contract.job), cause=str(error))
        else:
            self._heard, self._ended = now, [one for one in self._ended if one not in ended]

    def announce_change(self) -> None:
        """The contract has changed on the chain, and the buyer should read it."""
        self._changed.set()

    async def _tell_changes(self) -> None:
        while True:
            await self._changed.wait()
            self._changed = trio.Event()
            with suppress(TransientError):
                await self._send_update(Update(self.contract.job))

    async def explain(self, reason: str, opinions: tuple[bytes, ...]) -> None:
        """Tell the buyer why the contract waits or is about to be closed, with the jurors' signed opinions."""
        wire = self.chain.party.wire
        update = Update(self.contract.job, shortened(reason), opinions)
        with suppress(CyxError):  # a worker may give up before its buyer has seen it start
            await wire.deliver(self.contract.requester, UPDATE, wire.seal(update), within_s=REPORT_S)

    async def report_end(self) -> None:
        """Tell the buyer that the contract is closed. After the last retry the claim stays queued in the journal, and
        the buyer asks for it when it is back."""
        try:
            await retry(lambda: self._send_update(Update(self.contract.job)), NODE_DELAYS_S, trio.sleep)
        except TransientError as error:
            log.info("completion report queued", job=base58(self.contract.job), cause=str(error))
            self.chain.reached(self.contract.job, "report queued", "the buyer is offline, and fetches the result later")
            self.chain.party.counts["reports_queued"] += 1

    async def _send_update(self, update: Update) -> None:
        """With the last figures before it, which are those of the result. Raises TransientError."""
        wire = self.chain.party.wire
        if self._now != self._heard:
            await self._tell_progress()
        try:
            await wire.transport.request(self.contract.requester, UPDATE, wire.seal(update), timeout_s=REPORT_S)
        except CyxError as error:
            if not isinstance(error, Refusal) or isinstance(error, NotReady):
                raise TransientError(str(error)) from None
