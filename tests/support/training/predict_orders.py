"""Small prediction orders, and honest and cheating machines that compute and verify them in this process."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

import torch
import trio
from torch import Tensor, nn

from cyxnode.executor.data.tensors import read_tensors
from cyxnode.executor.predicting.judge import judge
from cyxnode.executor.predicting.work import PredictionWork
from cyxnode.executor.steps.predictions import BatchPredictor
from cyxnode.executor.training.case import case_of
from cyxnode.prepare.jobs.job import load_named
from cyxnode.prepare.jobs.predictions import model_inputs, prediction_request
from cyxnode.protocol.contract.statements import FLOAT32
from cyxnode.protocol.messages.presence import ModelOffer
from cyxnode.protocol.order import OUTPUTS, encode_order
from cyxnode.protocol.ports.compute import BatchDone, Finding, JudgingTask, Order, RevealState, TrialResult, WorkDone
from cyxnode.protocol.tree import Part, ShownState
from cyxnode.scheduler.buyer.request import JobRequest
from cyxnode.scheduler.buyer.terms import JobTerms
from support.market.fixed_slots import cpu_slot
from support.training.training_orders import CPU, result_of, small_module

ROWS = 45
BATCH = 4  # twelve batches, the last of a single example
Spoil = Callable[[int, Tensor], Tensor]  # returns the outputs that a cheating worker claims for a batch


def sample_prediction(
    module: nn.Module | None = None, data: Any = None, batch: int = BATCH
) -> tuple[JobRequest, Tensor]:
    """Return a job request and its expected outputs."""
    torch.manual_seed(5)
    module = module or small_module()
    columns = load_named(torch.randn(ROWS, 1, 4, 4) if data is None else data)
    examples = model_inputs(module, columns)
    with torch.no_grad():
        found = examples.use(module.eval(), {name: torch.from_numpy(one) for name, one in examples.columns.items()})
    return prediction_request(module, examples, batch, JobTerms()), found


def assert_outputs(result: bytes, expected: Tensor) -> None:
    """Equal up to float32 rounding. `expected` is computed in one batch, and which kernel a batch size gets, and so the
    order of its sums, depends on the CPU model."""
    torch.testing.assert_close(torch.tensor(read_tensors(result)[OUTPUTS]), expected, rtol=1e-5, atol=1e-5)


def posted(job_request: JobRequest) -> Order:
    """Return the order in its wire format."""
    return Order(encode_order(job_request.order), job_request.blobs)


class Spoiled(BatchPredictor):
    """A predictor whose outputs are falsified by `spoil`."""

    spoil: Spoil

    def outputs(self, batch: int, tap: Any = None) -> Tensor:
        return self.spoil(batch, super().outputs(batch, tap))


@dataclass
class Work:
    """A WorkSession in this process."""

    inner: PredictionWork
    quits: int

    async def attempt(self, perturbed_runs=8) -> TrialResult:
        await trio.lowlevel.checkpoint()
        found: TrialResult = result_of(self.inner.attempt(perturbed_runs=perturbed_runs))
        return found

    async def work(self, emit: Callable[[BatchDone], Awaitable[None]], units: int = 0) -> WorkDone:
        working = self.inner.work(units)
        done = 0
        while True:
            try:
                event = next(working)
            except StopIteration as ended:
                found: WorkDone = ended.value
                return found
            done += 1
            if done == self.quits:
                self.inner.stop()
            if event is not None:
                await emit(event)

    async def repeat(self, units: int) -> WorkDone:
        await trio.lowlevel.checkpoint()
        found: WorkDone = result_of(self.inner.repeat(units))
        return found

    async def recheck(self, units: Sequence[int]) -> str:
        """Report no mismatch, as a cheating worker would."""
        await trio.lowlevel.checkpoint()
        return ""

    async def probes(self, unit: int, keys: Sequence[bytes]) -> tuple[bytes, ...]:
        await trio.lowlevel.checkpoint()
        found: tuple[bytes, ...] = result_of(self.inner.probes(unit, keys))
        return found

    async def copy(self, leaf: int, part: Part) -> ShownState:
        return await self.show(leaf, part)

    def stop(self) -> None:
        self.inner.stop()

    async def show(self, leaf: int, part: Part, slices: bytes = b"") -> ShownState:
        await trio.lowlevel.checkpoint()
        found: ShownState = result_of(self.inner.show(leaf, part))
        return found


@dataclass
class PredictCompute:
    """One machine. `spoil` makes it a cheat; after `quits` batches it claims what it has."""

    spoil: Spoil | None = None
    quits: int = 0
    verifications: int = 0
    pools = (FLOAT32,)
    slots = (cpu_slot(64_000),)

    @property
    def description(self) -> dict[str, str]:
        return {"device": "cpu", "memory_mb": "64000", "sandbox": "none"}

    def offers(self) -> tuple[ModelOffer, ...]:
        return ()

    def prepare(self, within_s: float = 0.0) -> None:
        """Do nothing, because nothing has to be loaded."""

    def discard_checkpoints(self, is_obsolete) -> None:
        """Do nothing, because predictions have no checkpoints."""

    @asynccontextmanager
    async def work(self, order: Order) -> AsyncIterator[Work]:
        await trio.lowlevel.checkpoint()
        working = PredictionWork(order, CPU)
        if self.spoil is not None:
            working.predictions = Spoiled(working.predictions.checked, CPU)
            working.predictions.spoil = self.spoil
        yield Work(working, self.quits)

    async def judge(self, order: Order, task: JudgingTask, result: bytes, show: RevealState) -> Finding:
        await trio.lowlevel.checkpoint()
        self.verifications += 1
        found: Finding = result_of(judge(order, case_of(task, result)))
        return found
