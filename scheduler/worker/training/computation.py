"""Computes a contract's next instalment, reports its progress, and adds it to the backlog."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial

from msgspec import structs

from ....protocol.contract.accounts import Terms
from ....protocol.job_kinds import traits
from ....protocol.limits.verification import STALL_BACKOFF
from ....protocol.order import TrainOrder
from ....protocol.ports.compute import BatchDone, WorkDone
from ....protocol.units import base58
from ...contract.records import ContractStore
from ...contract.watcher import log
from ...wire.supervision import plain_nursery
from ..bidding.throughput import serial_slowdown
from .backlog import Backlog, GiveUp, Instalment
from .claim_writer import note_evaluation, write_claim
from .device_turn import DeviceTurn
from .faults import Faults
from .metering import WorkMeter
from .metrics_log import MetricsLog
from .overrun import wait_for_overrun
from .progress import NO_PROGRESS, ProgressReporter
from .runner import InstalmentRunner
from .self_checks import RecheckPlan, recheck, units_to_recheck
from .stall import Stalled, wait_for_stall

LOADING = "loading the model"


@dataclass(slots=True)
class Computation:
    """The computing side of one contract. `on_computed` gets the units of a job that has run without interruption."""

    records: ContractStore
    terms: Terms
    backlog: Backlog
    runner: InstalmentRunner
    turn: DeviceTurn
    faults: Faults
    progress: ProgressReporter
    metrics_log: MetricsLog
    plan_rechecks: Callable[[int], RecheckPlan]
    on_computed: Callable[[int], None]
    on_overrun: Callable[[Computation, str], None]
    activity: str = LOADING  # What the job does instead of steps.
    completed_units: int = 0  # The most units of the unfinished instalment that a session has reported.
    is_overdue: bool = False  # Whether the next step takes so long that the process may have frozen.
    _furthest_step: int = 0
    _stall_patience: int = 1
    _meter: WorkMeter = field(init=False)

    def __post_init__(self) -> None:
        self._meter = WorkMeter(self.runner.slots)

    @property
    def needs_slot(self) -> bool:
        """False once only the files of a script are left to collect, which no pause concerns."""
        is_script = traits(self.backlog.order.kind).counts_seconds
        if not is_script or (script := self.records.of(self.backlog.job).script) is None:
            return True
        has_crashed = script.is_running and not self.runner.has_session and not self.backlog.order.survives_pause
        return not (self.backlog.stop_reason or script.exit is not None or has_crashed)

    def stop(self, reason: str, *, immediately: bool = False) -> None:
        """Begin no further instalment, and end this one: `immediately`, or once it has the `Backlog.min_units`."""
        self.backlog.stop_reason = self.backlog.stop_reason or reason
        is_paid_by_time = traits(self.backlog.order.kind).counts_seconds
        if immediately or is_paid_by_time or self.completed_units >= self.backlog.min_units:
            self.runner.stop()

    async def compute(self, instalment: Instalment) -> None:
        """Continue an instalment from its checkpoints, and store its claim. Raise GiveUp if it has nothing to claim."""
        chain = self.records.chain
        job = instalment.job
        self.backlog.has_unfinished = True
        is_script = traits(instalment.order.kind).counts_seconds
        self.activity = "unpacking its files" if is_script else LOADING
        done = await self._work(instalment)
        self.activity = "" if is_script else "saving a checkpoint"
        total = instalment.done + done.units
        if done.ended or total == self.backlog.order.units:
            self.on_computed(0 if instalment.done or self.turn.was_interrupted else done.units)
            self.turn.end_computing()
        if not done.units:
            raise GiveUp(done.ended)
        report = self._meter.report(self.backlog.order, done, self.progress.final_micro(done, total))
        stored_claim = await write_claim(self.records, self.runner, self.terms, self.backlog, instalment, done, report)
        count = self.plan_rechecks(stored_claim.claim.charged).before_claim
        await recheck(self.runner, units_to_recheck(done, count, job, chain.party.randomness.bytes(32)))
        self.records.hold(job, structs.replace(stored_claim, mode=self.faults.mode, total_units=total))
        self.backlog.has_unfinished = False
        self.completed_units = 0
        self._meter = WorkMeter(self.runner.slots)
        chain.reached(job, "worked", f"{total} units; {done.ended or 'the instalment is done'}")
        log.info("computed", job=base58(job), units=total)

    async def _work(self, instalment: Instalment) -> WorkDone:
        # An order could crash on purpose at its last unit, to get the others for free. Attempts that a claim has used
        # up do not stop the job, since the device may have recovered.
        if self.faults.is_exhausted and self.backlog.stop_reason and self.completed_units:
            done = await self.runner.repeat(instalment, self.completed_units)
            return replace(done, ended=self.backlog.stop_reason, fault=False)
        self.progress.begin_instalment()
        try:
            async with plain_nursery() as nursery:
                nursery.start_soon(self._meter.run)
                if traits(instalment.order.kind).has_steady_steps:
                    nursery.start_soon(self._watch_for_overrun, instalment)
                    nursery.start_soon(self._fail_at_stall, instalment)
                done = await self.runner.work(instalment, partial(self._report, instalment))
                nursery.cancel_scope.cancel()
        except Stalled:
            await self.runner.close()
            raise
        finally:
            self.is_overdue = False
            self.metrics_log.flush()
        return done

    async def _report(self, instalment: Instalment, event: BatchDone) -> None:
        if event.plateau is not None:
            self.backlog.note_plateau(event.plateau)
        if self.runner.is_pausing and event.validation_micro is not None:
            return  # A session evaluates when it stops, which the buyer would take for the end of an epoch.
        if self.faults.error is not None:
            log.info("job continues", job=base58(instalment.job), slots=self.turn.slots, step=event.step)
            self.faults.error = None
        if event.step > self._furthest_step:
            self._furthest_step = event.step
            self.faults.record_progress()
        self.activity = "evaluating" if event.is_evaluating else ""
        self.completed_units = min(instalment.units, max(self.completed_units, event.step - instalment.order.before))
        if initial_metrics := event.initial_validation_micro:
            self.metrics_log.add(structs.replace(NO_PROGRESS, validation_micro=initial_metrics), b"", 0)
            note_evaluation(self.records, instalment, 0, initial_metrics)
        note_evaluation(self.records, instalment, event.step, event.validation_micro or ())
        self.progress.emit(event)
        if event.metrics_micro and not event.is_evaluating:
            self.metrics_log.add(self.progress.latest, event.losses, self.progress.step_time_us)
        if self.backlog.stop_reason and not self.runner.stopped:
            self.stop(self.backlog.stop_reason)

    @property
    def _is_held_up(self) -> bool:
        """Whether loading, the owner's rules or a conversation keep the job from its steps."""
        return self.activity == LOADING or self.turn.is_frozen or self.runner.is_pausing or self.turn.is_shared

    async def _fail_at_stall(self, instalment: Instalment) -> None:
        def reached() -> int:
            is_ending = self.progress.reached() >= instalment.done + instalment.units
            return 0 if self._is_held_up or self.activity or is_ending else self.progress.reached()

        def set_overdue(is_overdue: bool) -> None:
            self.is_overdue = is_overdue

        waited_s = await wait_for_stall(reached, self._stall_patience, set_overdue)
        self._stall_patience *= STALL_BACKOFF  # A step that really takes this long must be able to end.
        raise Stalled(f"the job's process has made no new step for {waited_s:.0f} s")

    async def _watch_for_overrun(self, instalment: Instalment) -> None:
        def reached() -> int:
            return 0 if self._is_held_up else max(0, self.progress.reached() - instalment.done)

        chain = self.records.chain
        unit_s = max(1.0, self.terms.work_slots * chain.slot_s) / self.terms.units
        unit_s *= serial_slowdown(self.runner.slots())
        is_stream = isinstance(instalment.order, TrainOrder) and instalment.order.data_format == "token_stream"
        cause = await wait_for_overrun(
            unit_s, instalment.units, reached, self.progress.evaluated_units, has_long_steps=is_stream
        )
        self.on_overrun(self, cause)

    def stop_for_overrun(self, cause: str) -> None:
        self.records.chain.warn(self.backlog.job, f"stopping early: {cause}")
        self.stop(cause, immediately=True)

    def warn_of_overrun(self, cause: str) -> None:
        """Leave the decision to the owner. The cause may be a game, and closing would strand a detached job."""
        self.records.chain.warn(self.backlog.job, f"{cause}; `cyxnode evict` would end the job")
