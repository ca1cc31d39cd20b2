"""Interrupts a running job's buyer or worker, and then resumes the job as its user would."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from random import Random

import trio

from ...protocol.errors import CyxError
from ...protocol.limits.shared import SLOT_MS
from ...scheduler.buyer.job_run import JobRun
from ...scheduler.buyer.log.blocker import BlockerCause, JobPaused
from ...scheduler.buyer.log.job_log import read_job_log
from ...scheduler.buyer.purchase.checkpoints import ResultUnavailable
from ...scheduler.buyer.request import JobRequest, JobResult, JobUpdate, Stage
from ...scheduler.buyer.service import BuyerService
from ..plan import Plan
from .market_job import MarketJob
from .suspension import suspended
from .unattended import leave_unattended
from .world import Peer, World, waits_of

KINDS = ("buyer sleeps", "buyer detaches", "buyer restarts", "worker restarts", "worker sleeps")
BUYER_LEAVES = "buyer leaves"  # It detaches, and returns only after its contract has ended.
DETACHING_KINDS = ("buyer detaches", BUYER_LEAVES)
MOMENTS = ("awarded", "started", "started", "claimed", "checkpoint")  # The stages that can trigger an interruption.
# How often, and after what delay, the simulated user follows the advice to try again later.
RESUMES_MAX = 8
RESUME_AFTER_S = 120.0
Work = Callable[[BuyerService, JobRun], Awaitable[JobResult]]


@dataclass(frozen=True, slots=True)
class PlannedInterruption:
    """An interruption that begins `after_s` after a job reaches the stage `moment`, if the job is still running."""

    kind: str
    moment: str
    after_s: float
    lasts_s: float


def interruption_of(plan: Plan, number: int) -> PlannedInterruption | None:
    """Return the interruption of job `number`, if any.

    Half of the interrupted buyers stay away long enough for the worker to be paid without them.
    """
    if Random(f"{plan.seed}/unattended/{number}").random() < plan.unattended:
        return PlannedInterruption(BUYER_LEAVES, "started", 0.0, 1.0)
    rng = Random(f"{plan.seed}/interruption/{number}")
    if rng.random() >= plan.interruptions:
        return None
    kind = rng.choice(KINDS)
    moment = rng.choice(MOMENTS)
    after_s = rng.choice((0.0, rng.uniform(0, 30)))
    if kind.startswith("worker"):
        return PlannedInterruption(
            kind, "started", rng.uniform(1, 30), rng.uniform(5, 60 if kind == "worker restarts" else 240)
        )
    paid_s = waits_of(plan).judging * SLOT_MS / 1_000 if rng.random() < 0.5 else 0.0
    return PlannedInterruption(kind, moment, after_s, paid_s + rng.uniform(5, 300))


async def discard_result(result: bytes | memoryview) -> None:
    """Discard the result, because the simulator reads it from the job's return value."""


@dataclass(slots=True)
class InterruptedJob:
    """Runs one job through an interruption, across several buyer processes if necessary."""

    world: World
    buyer: Peer
    observe: Callable[[JobUpdate], None]
    interruption: PlannedInterruption
    job: MarketJob
    _number: int = 0
    _last_stage: str = ""
    _reached: trio.Event = field(default_factory=trio.Event)

    async def run(self, request: JobRequest) -> JobResult:
        """Run the job to its end, and re-raise the error of the last attempt if that failed."""
        detach = self.interruption.kind in DETACHING_KINDS

        async def submit(service: BuyerService, run: JobRun) -> JobResult:
            return await run.submit(request, detach=detach)

        async def resume(service: BuyerService, run: JobRun) -> JobResult:
            job_log = read_job_log(self.buyer.journal, self._number)
            assert job_log is not None
            return await run.resume(job_log)

        outcome = await self._run_attempt(submit, self.interruption)
        if outcome is None or (detach and self._is_open()):
            self.world.trace.event("away", self.buyer.name)
            self.world.kill_requester(self.buyer)
            if self.interruption.kind == BUYER_LEAVES:
                await self._stay_away()
            await trio.sleep(self.interruption.lasts_s)
            await self.world.open_requester(self.buyer, self.observe)
            outcome = await self._run_attempt(resume, None)
        is_evicted = self.job.unattended is not None and self.job.unattended.is_evicted
        for _ in range(0 if is_evicted else RESUMES_MAX):  # An evicted job is declined for a day.
            if isinstance(outcome, JobPaused):
                self.job.second_command = str(outcome)
            if isinstance(outcome, JobPaused | ResultUnavailable):
                await trio.sleep(RESUME_AFTER_S)
                outcome = await self._run_attempt(resume, None)
            if self._last_stage == BlockerCause.STOPPED or any(map(self.world.is_removed, self.world.peers)):
                break  # Time undoes neither failed claims nor a removal.
        if isinstance(outcome, CyxError):
            raise outcome
        assert outcome is not None
        return outcome

    async def _stay_away(self) -> None:
        job_log = read_job_log(self.buyer.journal, self._number)
        if job_log is not None and job_log.job is not None and job_log.bound is not None:
            await leave_unattended(self.world, self.job, job_log.job, job_log.bound.worker)

    def _is_open(self) -> bool:
        job_log = read_job_log(self.buyer.journal, self._number)
        return job_log is not None and not job_log.ended

    def _on_event(self, event: JobUpdate) -> None:
        self.observe(event)
        if isinstance(event, Stage):
            self._last_stage = event.name
            if event.name == self.interruption.moment:
                self._reached.set()

    async def _run_attempt(self, work: Work, interruption: PlannedInterruption | None) -> JobResult | CyxError | None:
        """Run `work` in the buyer's nursery, so that it is suspended and killed together with the buyer.

        Returns the result or the error, or None if the buyer is due to be killed now.
        """
        service = self.buyer.service
        done = trio.Event()
        outcomes = list[JobResult | CyxError]()
        assert service is not None

        async def run_work(run: JobRun) -> None:
            try:
                outcomes.append(await work(service, run))
            except CyxError as error:
                outcomes.append(error)
            done.set()

        async def interrupt(run: JobRun, interruption: PlannedInterruption) -> None:
            await self._reached.wait()
            await trio.sleep(interruption.after_s)
            if interruption.kind == "buyer restarts":
                done.set()
            elif interruption.kind == "buyer sleeps":
                await self._suspend(self.buyer, service.party.nursery, interruption.lasts_s)
            elif interruption.kind not in DETACHING_KINDS and (bound := run.recorder.job_log.bound) is not None:
                self.world.nursery.start_soon(self._interrupt_worker, bound.worker, interruption)

        with service.running(discard_result, self._on_event) as run:
            service.party.nursery.start_soon(run_work, run)
            async with trio.open_nursery() as nursery:
                if interruption is not None:
                    nursery.start_soon(interrupt, run, interruption)
                await done.wait()
                nursery.cancel_scope.cancel()
            self._number = run.recorder.job_log.number
        return outcomes[0] if outcomes else None

    async def _interrupt_worker(self, key: bytes, interruption: PlannedInterruption) -> None:
        worker = next((peer for peer in self.world.peers if peer.node_id == key), None)
        if worker is None or worker.node is None:
            return
        if interruption.kind == "worker sleeps":
            return await self._suspend(worker, worker.node.party.nursery, interruption.lasts_s)
        self.world.kill(worker)
        await trio.sleep(interruption.lasts_s)
        if worker.node is None:
            await self.world.start(worker)

    async def _suspend(self, peer: Peer, nursery: trio.Nursery, seconds: float) -> None:
        """Suspend a peer for `seconds`.

        The suspension ends early if the peer is killed, because its tasks must unwind before it restarts.
        """
        self.world.trace.event("pause", peer.name)
        self.world.network.stall(peer.node_id, seconds)
        scope = peer.scope
        until_s = trio.current_time() + seconds
        with suspended(nursery.parent_task):
            while trio.current_time() < until_s and scope is not None and not scope.cancel_called:  # noqa: ASYNC110
                await trio.sleep(min(0.5, until_s - trio.current_time()))
        self.world.trace.event("resume", peer.name)
