"""Simulated buyers, and the jobs that they order."""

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
from ...protocol.order import encode_order
from ...scheduler.buyer.auction.sale import NUMBER_KEY
from ...scheduler.buyer.log.blocker import JobPaused
from ...scheduler.buyer.quote import Quote
from ...scheduler.buyer.request import JobRequest, JobResult, JobUpdate, OrderSize, Stage
from ..plan import A100, MFLOP_PER_STEP, Plan, job_steps
from ..workloads import CPU_WORKLOADS, GPU_WORKLOADS, workload_request
from .answers import prompt_request
from .interruptions import InterruptedJob, interruption_of
from .limits import limited_request
from .market_job import MarketJob
from .user import attend, finish_cancellation
from .world import Peer, World

RESTART_S = 1.0
SHORT_INSTALMENT_S = 90  # Replaces the real 30 minutes in runs with long jobs.


@dataclass(slots=True)
class SimulatedBuyer:
    """A buyer with its queue of orders."""

    world: World
    peer: Peer
    current: MarketJob | None = None
    lock: trio.Lock = field(default_factory=trio.Lock)

    async def open(self) -> None:
        """Join the network."""
        await self.world.open_requester(self.peer, self._on_event)

    def _on_event(self, event: JobUpdate) -> None:
        if isinstance(event, Stage) and self.current is not None:
            self.current.last_stage = event.name
            self.current.stages.setdefault(event.name, trio.current_time())
            self.world.trace.event("job", f"{self.current.number} {event.name} {event.detail}")

    def _last_number(self) -> int:
        """Return the latest contract number that this buyer has allocated."""
        return int.from_bytes(self.peer.journal.get(NUMBER_KEY) or b"", "big")

    async def submit(self, record: MarketJob) -> None:
        """Run one job to its end; jobs of one requester run one after another."""
        async with self.lock:
            record.buyer_queue_s = trio.current_time() - record.at_s
            if self.world.plan.private and self.current is not None and not self.peer.cheat:
                # As on the command line, each job has its own process, which ignores no worker of an earlier job.
                self.world.kill_requester(self.peer)
                await trio.sleep(RESTART_S)
                await self.open()
            self.current = record
            previous_number = self._last_number()
            async with trio.open_nursery() as nursery:
                if self.world.plan.private:
                    nursery.start_soon(attend, self.world, self.peer, record)
                try:
                    record.result = await self._run_to_end(record)
                except CyxError as error:
                    record.error = str(error)
                    record.error_codes = error.cause_codes
                    self.world.trace.event("job", f"{record.number} error {error}")
                nursery.cancel_scope.cancel()
            numbers = range(previous_number + 1, self._last_number() + 1)
            record.contracts = tuple(job_id(self.peer.node_id, number) for number in numbers)

    async def _run_to_end(self, record: MarketJob) -> JobResult:
        try:
            return await self._run(record)
        except JobPaused:
            if self.world.plan.private and (result := await finish_cancellation(self.peer, record)) is not None:
                return result
            raise

    async def _run(self, record: MarketJob) -> JobResult:
        service = self.peer.service
        assert service is not None
        request = await limited_request(self.world.plan, record.number, service, self._request(record.number))
        record.limits = Quote.of(request).limits
        record.units = request.units if request.kind == "train" else 0
        record.mflop_per_unit = request.size.work_mflop / (record.units or request.tokens)
        record.order = encode_order(request.order)
        interruption = None if self.peer.cheat else interruption_of(self.world.plan, record.number)
        if interruption is None:
            return await service.submit(request)
        self.world.trace.event("job", f"{record.number} {interruption.kind} after {interruption.moment}")
        return await InterruptedJob(self.world, self.peer, self._on_event, interruption, record).run(request)

    def _request(self, number: int) -> JobRequest:
        rng = Random(f"{self.world.plan.seed}/prompts/{number}")
        if not self.peer.cheat and rng.random() < self.world.plan.prompt_share:
            return prompt_request(rng)
        return self.peer.edit_request(simulated_request(self.world.plan, number))


def simulated_request(plan: Plan, number: int) -> JobRequest:
    """Return a training job derived from the seed and the job's number.

    The job has `job_steps` steps of MFLOP_PER_STEP each, or trains a model of realistic size for the same time on the
    hardware that the model is meant for.
    """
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
