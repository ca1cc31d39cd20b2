"""Interrupts one job after the other, each at an await at which no earlier one was interrupted."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from pathlib import Path
from zlib import crc32

import trio

from cyxnode.client.programs import ProgramFiles
from cyxnode.protocol.errors import CyxError
from cyxnode.scheduler.buyer.draft import RunCancelled
from cyxnode.scheduler.buyer.log.job_log import last_number
from cyxnode.scheduler.buyer.log.stops import store_stop
from cyxnode.scheduler.buyer.stop_delivery import StopDelivery
from cyxnode.simulation.world.suspension import suspended
from support.market.group_world import HANG_S, STEP_S, until
from support.market.node_world import sample_request
from support.market.session_world import SessionWorld, final_weights

STEPS = 400
INSTALMENT_S = 10
STEPS_AFTER_CANCEL_MAX = round(3 / STEP_S)  # A checkpoint lags by a report, and a message takes its time.
STEPS_UNTIL_NOTICE_MAX = round(10 / STEP_S)  # A worker that nobody tells finds the notice at its next read.
OUTAGE_S = 70
BUYER_FOLDERS = ("/scheduler/buyer/", "/client/")
WORKER_FOLDERS = ("/scheduler/worker/",)
REQUEST = sample_request(STEPS).with_terms(instalment_s=INSTALMENT_S)


def await_location(task, folders):
    """Return the innermost line in `folders` at which a task waits, or an empty string."""
    location = ""
    for frame, line in task.iter_await_frames():
        if any(folder in frame.f_code.co_filename for folder in folders):
            location = f"{Path(frame.f_code.co_filename).name}:{line} in {frame.f_code.co_name}"
    return location


@dataclass(eq=False)
class Tripwire(trio.abc.Instrument):
    """Once armed, trips when a task waits at a new location. Only one in `stride` locations counts."""

    stride: int
    locations: list[str] = field(default_factory=list)
    tripped: trio.Event = field(default_factory=trio.Event)
    _folders: tuple[str, ...] = ()
    _on_trip: Callable[[], None] | None = None
    _skips_threads: bool = False

    def arm(self, folders, on_trip=lambda: None, *, skips_threads=False):
        """Trip in these folders. Virtual time stands still during a thread, so its task must not be suspended."""
        self._skips_threads = skips_threads
        self._folders = folders
        self._on_trip = on_trip

    def disarm(self):
        self._on_trip = None

    def after_task_step(self, task):
        if self._on_trip is None or (
            self._skips_threads and trio.to_thread.current_default_thread_limiter().borrowed_tokens
        ):
            return
        location = await_location(task, self._folders)
        if location and location not in self.locations and crc32(location.encode()) % self.stride == 0:
            self.locations.append(location)
            self._on_trip()
            self.tripped.set()
            self.disarm()


@dataclass
class InterruptedJob:
    """One job, and what its buyer's calls have promised."""

    scene: SessionWorld
    tripwire: Tripwire
    name: str = ""
    is_handed_over: bool = False
    is_cancelled: bool = False
    steps_at_cancel: int = 0  # when the call returned
    announced: trio.Event = field(default_factory=trio.Event)

    async def _submit(self, session):
        self.name = await session.submit(REQUEST)
        self.announced.set()
        await session.wait_until_handed_over(self.name)
        self.is_handed_over = not self.is_cancelled

    async def _follow(self, session):
        if not self.name:
            await self._submit(session)
        await session.ended(self.name)

    async def _until_tripped(self, process, life):
        """Run `life` in the process, until it ends or the tripwire trips."""
        done = trio.Event()

        async def live():
            await life()
            done.set()

        process.session.nursery.start_soon(live)
        async with trio.open_nursery() as nursery:
            for event in (done, self.tripwire.tripped):
                nursery.start_soon(_cancel_after, event, nursery.cancel_scope)
        self.tripwire.disarm()

    async def _cancel_and_close(self, process):
        if self.tripwire.tripped.is_set():
            await self.announced.wait()
            self.is_cancelled = True
            await process.session.cancel_and_confirm(self.name)
            self.steps_at_cancel = self.scene.computed_steps
        await process.close()

    async def _detach(self):
        process = await self.scene.start_process()
        await self._submit(process.session)
        await process.close()

    async def cancel_followed(self):
        process = await self.scene.start_process()
        self.tripwire.arm(BUYER_FOLDERS)
        await self._until_tripped(process, lambda: self._follow(process.session))
        await self._cancel_and_close(process)

    async def cancel_detached(self):
        """Cancel the job from a second process, at an await of its worker."""
        await self._detach()
        process = await self.scene.start_process()
        self.tripwire.arm(WORKER_FOLDERS)
        await self._until_tripped(process, lambda: until(lambda: self.scene.contracts[-1].closed))
        await self._cancel_and_close(process)

    async def close_followed(self):
        process = await self.scene.start_process()
        self.tripwire.arm(BUYER_FOLDERS, process.session.nursery.cancel_scope.cancel)
        await self._until_tripped(process, lambda: self._follow(process.session))
        await process.close()

    async def close_resumed(self):
        await self._detach()
        await self.close_followed()

    async def cancel_beside_suspended(self):
        """Suspend the follower at one of its awaits, cancel the job from a second process, and resume the follower."""
        scene = self.scene
        process = await scene.start_process()
        journal = scene.buyer.journal
        earlier_number = last_number(journal)
        with ExitStack() as suspension:
            self.tripwire.arm(
                BUYER_FOLDERS, lambda: suspension.enter_context(suspended(process.task)), skips_threads=True
            )
            await self._until_tripped(process, lambda: self._follow_unless_cancelled(process.session))
            if self.tripwire.tripped.is_set() and (number := last_number(journal)) > earlier_number:
                store_stop(journal, number)
                programs = ProgramFiles(process.session.folder)
                await StopDelivery(journal, programs, scene.world.ledger(scene.buyer.key), _no_answer).deliver(number)
                self.is_cancelled = True
                self.steps_at_cancel = scene.computed_steps + STEPS_UNTIL_NOTICE_MAX
                await trio.sleep(STEPS * STEP_S)
        await until(lambda: all(job.ended for job in process.session.jobs) and process.session.jobs)
        await process.close()

    async def _follow_unless_cancelled(self, session):
        with suppress(RunCancelled):
            await self._follow(session)

    async def switch_chain_off(self):
        """Switch the founder's PC off for a while, at an await of a job that may wait for hours."""
        scene = self.scene
        process = await scene.start_process()
        session = process.session

        async def sell():
            self.name = await session.submit(REQUEST.with_terms(wait_s=12 * 3_600))
            await session.wait_until_handed_over(self.name)

        self.tripwire.arm(BUYER_FOLDERS, scene.world.stop_founder)
        await self._until_tripped(process, sell)
        if self.tripwire.tripped.is_set():
            await trio.sleep(OUTAGE_S)
            [summary] = await session.summaries(1)
            blocker = summary.activity.blocker
            assert scene.contracts or (blocker and (blocker.cause, blocker.ended_by) == ("chain", "founder")), (
                summary.view
            )
            await scene.world.start_founder()
            await until(lambda: self.name)
        await session.ended(self.name)
        await process.close()

    async def check_promises(self):
        """Let the network go on without the buyer, and then run `job result` in a new process."""
        scene = self.scene
        await trio.sleep(3)  # An award may still be on its way.
        if self.is_handed_over:
            assert scene.contracts, "the job was handed over, but has no contract"
        if self.is_handed_over and not self.is_cancelled:
            await until(lambda: scene.paid_steps == STEPS)
        elif self.is_cancelled:
            await until(lambda: all(contract.closed for contract in scene.contracts))
        process = await scene.start_process()
        session = process.session
        for summary in await session.summaries(1):
            if summary.job_id and summary.job_state != "ended" and not self.name and scene.contracts:
                self.name = summary.job_id  # The buyer never got the id, but `job list` shows it.
        if self.name:
            await self._check_result(session)
        assert all(contract.closed for contract in scene.contracts), "a contract stays open"
        assert (await session.balance()).locked_micro_cyx == 0, "money stays locked"
        assert scene.paid_steps <= STEPS, "steps were paid twice"
        assert scene.auditor.violations == []
        await process.close()

    async def _check_result(self, session):
        scene = self.scene
        result = await session.result(self.name)
        summary = await session.summary(self.name)
        if not self.is_cancelled or summary.outcome == "completed":
            assert (summary.outcome, scene.paid_steps) == ("completed", STEPS), summary.reason
            assert await trio.Path(result.files["weights"]).read_bytes() == final_weights(REQUEST)
        else:
            assert summary.outcome == "cancelled", summary.reason
        if self.is_cancelled:
            steps_max = self.steps_at_cancel + STEPS_AFTER_CANCEL_MAX
            assert scene.computed_steps <= steps_max, f"it was cancelled at step {self.steps_at_cancel}, but went on"
        cost = -sum(scene.auditor.moved[contract.job][scene.buyer.node_id] for contract in scene.contracts)
        assert summary.cost_micro_cyx == cost, "its cost differs from the chain's"


async def _no_answer(worker, job):
    return False


async def _cancel_after(event, scope):
    await event.wait()
    scope.cancel()


async def interrupt_everywhere(scene, interrupt, stride):
    """Call `interrupt` with new jobs until one meets no new await. Check each, and return the locations."""
    tripwire = Tripwire(stride)
    trio.lowlevel.add_instrument(tripwire)
    while True:
        job = InterruptedJob(scene, tripwire)
        try:
            with trio.fail_after(2 * HANG_S):
                await interrupt(job)
                await job.check_promises()
        except (AssertionError, CyxError, trio.TooSlowError) as error:
            error.add_note(f"interrupted at {tripwire.locations[-1:]}")
            raise
        if not tripwire.tripped.is_set():
            return tripwire.locations
        tripwire.tripped = trio.Event()
        scene.earlier_contracts += len(scene.contracts)
