"""Those who order jobs, and what came of each."""

from __future__ import annotations

from dataclasses import dataclass, field
from random import Random

import trio

from ...executor.inprocess.hash_chain import STATE_BYTES
from ...executor.inprocess.simulated import simulated_order
from ...protocol.contract.draw import JURORS_MIN
from ...protocol.contract.statements import job_id
from ...protocol.errors import CyxError
from ...protocol.limits.trade import REFERENCE_MFLOP_PER_S
from ...protocol.units import JobId
from ...scheduler.buyer.auction.sale import NUMBER_KEY
from ...scheduler.buyer.log.account import Limits
from ...scheduler.buyer.quote import Quote
from ...scheduler.buyer.request import JobRequest, JobResult, News, OrderSize, Stage
from ..plan import A100, MFLOP_PER_STEP, Plan, job_steps
from ..workloads import CPU_WORKLOADS, GPU_WORKLOADS, workload_request
from .answers import prompt_request
from .interruptions import InterruptedJob, interruption_of
from .limits import limited_request
from .world import Peer, World

SHORT_INSTALMENT_S = 90  # for the half hour of a real instalment, in a world with long jobs


@dataclass(slots=True)
class MarketJob:
    """One job of the market. Times are seconds of the world; `contracts` are all that were offered for it."""

    number: int
    requester: str
    at_s: float
    stages: dict[str, float] = field(default_factory=dict)
    contracts: tuple[JobId, ...] = ()
    result: JobResult | None = None
    error: str = ""
    units: int = 0  # of a training
    limits: Limits = Limits()  # noqa: RUF009 - frozen; as its user gave them

    def between_ms(self, start: str, end: str) -> float | None:
        """Milliseconds from one stage to another, if both were reached."""
        if start not in self.stages or end not in self.stages:
            return None
        return 1000 * (self.stages[end] - self.stages[start])


@dataclass(slots=True)
class SimulatedBuyer:
    """A buyer with its queue of orders."""

    world: World
    peer: Peer
    current: MarketJob | None = None
    lock: trio.Lock = field(default_factory=trio.Lock)

    async def open(self) -> None:
        """Join the network."""
        await self.world.open_requester(self.peer, self._observe)

    def _observe(self, news: News) -> None:
        if isinstance(news, Stage) and self.current is not None:
            self.current.stages.setdefault(news.name, trio.current_time())
            self.world.trace.event("job", f"{self.current.number} {news.name} {news.detail}")

    def _used(self) -> int:
        """The newest number that was given to a job."""
        return int.from_bytes(self.peer.journal.get(NUMBER_KEY) or b"", "big")

    async def submit(self, record: MarketJob) -> None:
        """Run one job to its end; jobs of one requester run one after another."""
        async with self.lock:
            service = self.peer.service
            assert service is not None
            self.current, before = record, self._used()
            try:
                request = await limited_request(self.world.plan, record.number, service, self._request(record.number))
                record.limits = Quote.of(request).limits
                record.units = request.units if request.kind == "train" else 0
                if interruption := None if self.peer.cheat else interruption_of(self.world.plan, record.number):
                    self.world.trace.event("job", f"{record.number} {interruption.kind} after {interruption.moment}")
                    record.result = await InterruptedJob(self.world, self.peer, self._observe, interruption).run(
                        request
                    )
                else:
                    record.result = await service.submit(request)
            except CyxError as error:
                record.error = str(error)
                self.world.trace.event("job", f"{record.number} error {error}")
            numbers = range(before + 1, self._used() + 1)
            record.contracts = tuple(job_id(self.peer.node_id, number) for number in numbers)

    def _request(self, number: int) -> JobRequest:
        rng = Random(f"{self.world.plan.seed}/prompts/{number}")
        if not self.peer.cheat and rng.random() < self.world.plan.prompt_share:
            return prompt_request(rng)
        return self.peer.edit_request(simulated_request(self.world.plan, number))


def simulated_request(plan: Plan, number: int) -> JobRequest:
    """A training for simulated machines that follows from the seed and its number: `job_steps` of MFLOP_PER_STEP,
    or a real model for as long: 20 to 120 seconds on the hardware that it is meant for."""
    rng = Random(f"{plan.seed}/job/{number}")
    steps = job_steps(plan, number)
    if Random(f"{plan.seed}/real/{number}").random() < plan.real_jobs:
        on_gpu = plan.gpu_nodes > JURORS_MIN and rng.random() < plan.gpus
        workload = rng.choice([*(GPU_WORKLOADS if on_gpu else CPU_WORKLOADS).values()])
        seconds = steps * MFLOP_PER_STEP // REFERENCE_MFLOP_PER_S
        steps = seconds * (A100.bf16_mflop_per_s if on_gpu else REFERENCE_MFLOP_PER_S) // workload.step_mflop
        request = workload_request(workload, steps, secret=rng.randbytes(32))
        return request.with_terms(instalment_s=SHORT_INSTALMENT_S) if plan.long_jobs else request
    order, blobs = simulated_order(
        steps,
        data=rng.randbytes(128),
        seed=rng.randrange(2**53),
        secret=rng.randbytes(32),
    )
    request = JobRequest(order, OrderSize(work_mflop=steps * MFLOP_PER_STEP, state_bytes=STATE_BYTES), blobs=blobs)
    return request.with_terms(instalment_s=SHORT_INSTALMENT_S) if plan.long_jobs else request
