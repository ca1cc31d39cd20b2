"""The buyers, who give one command for each submission and then close their laptops."""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, field, replace
from hashlib import sha256
from random import Random

import trio
from msgspec import structs

from cyxnode.protocol.envelope.cid import cid_of
from cyxnode.protocol.errors import CyxError
from cyxnode.protocol.hub import HubFile
from cyxnode.protocol.order import TrainOrder, encode_order
from cyxnode.scheduler.buyer.job_run import JobRun
from cyxnode.scheduler.buyer.log.job_log import read_job_log
from cyxnode.scheduler.buyer.request import JobRequest, JobUpdate, Stage
from cyxnode.scheduler.buyer.service import BuyerService
from cyxnode.simulation.workloads import GPU_WORKLOADS, workload_request
from cyxnode.simulation.world.market_job import MarketJob
from cyxnode.simulation.world.suspension import suspended
from cyxnode.simulation.world.world import Peer, World

from .calendar import HOUR_S, Submission
from .lines import Lines
from .pcs import FAST_PC

QLORA_8B = structs.replace(GPU_WORKLOADS["lora-8b"], step_mflop=49_600_000, memory_mb=11_000, data_mb=70 + 168)
"""Rank 16 on all linear layers, 8 x 2,048 tokens a step: an adapter of 168 MB, and 503 MB with AdamW's moments.

The buyer uploads 70 MB of tokens and the initial adapter.
"""
OVERSIZED = structs.replace(QLORA_8B, memory_mb=38_000)
LID_OPEN_S = (300, 1_800)
LID_CLOSED_S = (2 * HOUR_S, 14 * HOUR_S)
FETCH_TIMEOUT_S = HOUR_S


@dataclass(slots=True)
class WeekJob:
    """One job, as its buyer saw it."""

    submission: Submission
    record: MarketJob
    request: JobRequest
    weights: HubFile
    log_number: int = 0
    answered_at_s: float = math.inf  # When its command returned.


def new_job(seed: int, number: int, submission: Submission, buyer: Peer, lines: Lines) -> WeekJob:
    """Create a job with a dataset of its own."""
    rng = Random(f"{seed}/job/{number}")
    workload = OVERSIZED if submission.is_oversized else QLORA_8B
    steps = round(submission.work_s * FAST_PC.bf16_mflop_per_s / workload.step_mflop)
    data = rng.randbytes(64)
    lines.blob_mb[cid_of(data)] = workload.data_mb
    request = workload_request(workload, steps, data=data, secret=rng.randbytes(32))
    assert isinstance(request.order, TrainOrder)
    weights = structs.replace(request.order.hub_files[0], sha256=sha256(bytes([submission.model])).digest())
    request = replace(request, order=structs.replace(request.order, hub=(weights,)))
    request = request.with_terms(waits_for_provider=True)  # as at a terminal
    record = MarketJob(number, buyer.name, submission.at_s, units=steps, order=encode_order(request.order))
    return WeekJob(submission, record, request, weights)


async def _discard_result(result: bytes | memoryview) -> None:
    """Discard the result, which is read from the job's return value."""


@dataclass(slots=True)
class Laptop:
    """One buyer's key. Its process runs only during a command."""

    world: World
    peer: Peer
    jobs: list[WeekJob] = field(default_factory=list)
    _lock: trio.Lock = field(default_factory=trio.Lock)

    @asynccontextmanager
    async def _command(self) -> AsyncIterator[BuyerService]:
        async with self._lock:
            await self.world.open_requester(self.peer, lambda event: None)
            assert self.peer.service is not None
            try:
                yield self.peer.service
            finally:
                self.world.kill_requester(self.peer)
            await trio.sleep(1)

    async def submit(self, jobs: list[WeekJob]) -> None:
        """Run the command of one submission at its time."""
        submission = jobs[0].submission
        self.jobs += jobs
        await trio.sleep_until(submission.at_s)
        async with self._command() as service:
            for job in jobs:
                if submission.is_attached:
                    await self._follow(service, job)
                else:
                    await self._run(service, job)

    async def _run(self, service: BuyerService, job: WeekJob) -> None:
        with self._running(service, job.record) as run:
            try:
                job.record.result = await run.submit(job.request, detach=not job.submission.is_attached)
                job.log_number = run.recorder.job_log.number
            except CyxError as error:
                job.record.error = str(error)
        job.answered_at_s = trio.current_time()

    async def _follow(self, service: BuyerService, job: WeekJob) -> None:
        """Run an attached command. Once its job is sold, the lid is closed for hours and opened for minutes."""
        rng = Random(f"{self.world.plan.seed}/lid/{job.record.number}")
        service.party.nursery.start_soon(self._run, service, job)
        while True:
            await trio.sleep(rng.uniform(*LID_OPEN_S))
            if job.answered_at_s < math.inf:
                return
            if "started" in job.record.stages:
                closed_s = rng.uniform(*LID_CLOSED_S)
                self.world.trace.event("lid closed", self.peer.name)
                with suspended(service.party.nursery.parent_task):
                    self.world.network.stall(self.peer.node_id, closed_s)
                    transport = service.party.wire.transport
                    for node in sorted(transport.connected()):
                        await transport.disconnect(node)
                    await trio.sleep(closed_s)
                self.world.trace.event("lid opened", self.peer.name)

    async def fetch(self, job: WeekJob) -> None:
        """Download a detached job's result, as `job result` does."""
        job_log = read_job_log(self.peer.journal, job.log_number)
        assert job_log is not None
        async with self._command() as service:
            with self._running(service, job.record) as run:
                try:
                    with trio.move_on_after(FETCH_TIMEOUT_S):
                        job.record.result = await run.resume(job_log)
                except CyxError as error:
                    job.record.error = str(error)

    @contextmanager
    def _running(self, service: BuyerService, record: MarketJob) -> Iterator[JobRun]:
        """Yield a run whose stages and contracts are noted in `record`."""

        def on_event(event: JobUpdate) -> None:
            if isinstance(event, Stage):
                record.last_stage = event.name
                record.stages.setdefault(event.name, trio.current_time())
                self.world.trace.event("job", f"{record.number} {event.name} {event.detail}")
                if (contract := run.recorder.job_log.job) is not None and contract not in record.contracts:
                    record.contracts += (contract,)

        with service.running(_discard_result, on_event) as run:
            yield run
