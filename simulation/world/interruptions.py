"""What befalls a job's buyer or worker while the job runs, and how its user then gets the result."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from random import Random

import trio

from ...protocol.errors import CyxError
from ...protocol.limits.shared import SLOT_MS
from ...scheduler.buyer.job_run import JobPaused, JobRun
from ...scheduler.buyer.log.job_log import read_job_log
from ...scheduler.buyer.purchase.checkpoints import ResultUnavailable
from ...scheduler.buyer.request import JobRequest, JobResult, News, Stage
from ...scheduler.buyer.service import BuyerService
from ..plan import Plan
from .suspension import suspended
from .world import Peer, World, waits_of

KINDS = ("buyer sleeps", "buyer detaches", "buyer restarts", "worker restarts", "worker sleeps")
MOMENTS = ("awarded", "started", "started", "claimed", "checkpoint")  # the stages after which it may happen
RESUMES_MAX, RESUME_AFTER_S = 8, 120.0  # a user who is told to try again later does so
Work = Callable[[BuyerService, JobRun], Awaitable[JobResult]]


@dataclass(frozen=True, slots=True)
class PlannedInterruption:
    """It begins `after_s` after the job has reached the stage `moment`, unless the job has ended by then."""

    kind: str
    moment: str
    after_s: float
    lasts_s: float


def interruption_of(plan: Plan, number: int) -> PlannedInterruption | None:
    """Of job `number`. Half of the buyers stay away until the worker is paid without them."""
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


async def _keep_nothing(result: bytes | memoryview) -> None:
    """The simulator takes the result from what the job returns."""


@dataclass(slots=True)
class InterruptedJob:
    """One job, led by one process of its buyer after the other."""

    world: World
    buyer: Peer
    observe: Callable[[News], None]
    interruption: PlannedInterruption
    _number: int = 0
    _reached: trio.Event = field(default_factory=trio.Event)

    async def run(self, request: JobRequest) -> JobResult:
        """To its end. Raises what the last process raised."""
        detach = self.interruption.kind == "buyer detaches"

        async def submit(service: BuyerService, run: JobRun) -> JobResult:
            return await run.run(await service.priced(request), detach=detach)

        async def resume(service: BuyerService, run: JobRun) -> JobResult:
            told = read_job_log(self.buyer.journal, self._number)
            assert told is not None
            return await run.resume(told)

        outcome = await self._lead(submit, self.interruption)
        if outcome is None or (detach and self._is_open()):
            self.world.trace.event("away", self.buyer.name)
            self.world.kill_requester(self.buyer)
            await trio.sleep(self.interruption.lasts_s)
            await self.world.open_requester(self.buyer, self.observe)
            outcome = await self._lead(resume, None)
        for _ in range(RESUMES_MAX):
            if isinstance(outcome, JobPaused | ResultUnavailable):
                await trio.sleep(RESUME_AFTER_S)
                outcome = await self._lead(resume, None)
        if isinstance(outcome, CyxError):
            raise outcome
        assert outcome is not None
        return outcome

    def _is_open(self) -> bool:
        told = read_job_log(self.buyer.journal, self._number)
        return told is not None and not told.ended

    def _hear(self, news: News) -> None:
        self.observe(news)
        if isinstance(news, Stage) and news.name == self.interruption.moment:
            self._reached.set()

    async def _lead(self, work: Work, interruption: PlannedInterruption | None) -> JobResult | CyxError | None:
        """In the buyer's own process, so that it sleeps and dies with that; None when that is to be killed now."""
        service = self.buyer.service
        done = trio.Event()
        outcomes = list[JobResult | CyxError]()
        assert service is not None

        async def lead(run: JobRun) -> None:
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
                await self._sleep(self.buyer, service.party.nursery, interruption.lasts_s)
            elif interruption.kind != "buyer detaches" and (bound := run.record.told.bound) is not None:
                self.world.nursery.start_soon(self._befall_worker, bound.worker, interruption)

        with service.running(_keep_nothing, self._hear) as run:
            service.party.nursery.start_soon(lead, run)
            async with trio.open_nursery() as nursery:
                if interruption is not None:
                    nursery.start_soon(interrupt, run, interruption)
                await done.wait()
                nursery.cancel_scope.cancel()
            self._number = run.record.told.number
        return outcomes[0] if outcomes else None

    async def _befall_worker(self, key: bytes, interruption: PlannedInterruption) -> None:
        worker = next((peer for peer in self.world.peers if peer.node_id == key), None)
        if worker is None or worker.node is None:
            return
        if interruption.kind == "worker sleeps":
            return await self._sleep(worker, worker.node.party.nursery, interruption.lasts_s)
        self.world.kill(worker)
        await trio.sleep(interruption.lasts_s)
        if worker.node is None:
            await self.world.start(worker)

    async def _sleep(self, peer: Peer, nursery: trio.Nursery, seconds: float) -> None:
        """Ends early if the peer is killed meanwhile: its tasks have to unwind before its next life."""
        self.world.trace.event("pause", peer.name)
        self.world.network.stall(peer.node_id, seconds)
        life = peer.scope
        until_s = trio.current_time() + seconds
        with suspended(nursery.parent_task):
            while trio.current_time() < until_s and life is not None and not life.cancel_called:  # noqa: ASYNC110
                await trio.sleep(min(0.5, until_s - trio.current_time()))
        self.world.trace.event("resume", peer.name)
