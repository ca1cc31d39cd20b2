"""The node's side of work and verification sessions that run in a single-use worker process."""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable, Collection, Sequence
from dataclasses import replace
from functools import partial

import trio

from ...protocol.envelope.cid import cid_of
from ...protocol.errors import ExecutionFailed
from ...protocol.limits.shared import STATE_MAX_BYTES
from ...protocol.limits.verification import PERTURBED_RUNS_MAX
from ...protocol.ports.compute import BatchDone, ClaimStatus, Finding, JudgingTask, RevealState, TrialResult, WorkDone
from ...protocol.tree import Part, ShownState
from ...protocol.units import Buffer
from ..training.case import StateRequest, WantedChunks, case_of
from .conversation import WorkerExchange
from .large import RESULT, Collector, pieces_of
from .wire import (
    Alive,
    Brought,
    DoUnits,
    JudgeClaim,
    Probed,
    Recheck,
    Rechecked,
    ResultChunk,
    ShownParts,
    ShowPart,
    StopTraining,
    TakeProbes,
    TryUnit,
    WantedResult,
)

FetchChunks = Callable[[Collection[int]], Awaitable[None]]
_DEFAULT_COLLECTOR = partial(Collector, None, STATE_MAX_BYTES)


class ProcessWork:
    """A `WorkSession` in a worker process. Commands run sequentially, and the first failure ends the session."""

    def __init__(
        self,
        exchange: WorkerExchange,
        collector: Callable[[], Collector] = _DEFAULT_COLLECTOR,
        on_work_done: Callable[[], None] = lambda: None,
    ) -> None:
        """Wrap a worker. `on_work_done` is called once the session's only remaining job is to serve its claim."""
        self._exchange = exchange
        self._collector = collector
        self._stop_requested = False
        self._on_work_done = on_work_done

    async def attempt(self, perturbed_runs: int = PERTURBED_RUNS_MAX) -> TrialResult:
        """Run the order's trial, within the deadline of the caller's cancel scope."""
        remaining_s = trio.current_effective_deadline() - trio.current_time()
        return await self._exchange.ask(TryUnit(time.monotonic() + remaining_s, perturbed_runs), TrialResult)

    async def work(self, emit: Callable[[BatchDone], Awaitable[None]], units: int = 0) -> WorkDone:
        """Compute `units` units, or all if 0, passing progress to `emit`. A slow `emit` applies backpressure."""

        async def on_event(event: BatchDone | Alive) -> None:
            if self._stop_requested:
                self._stop_requested = False
                await self._exchange.tell(StopTraining())
            if not isinstance(event, Alive):
                await emit(event)

        outcome = await self._run_units(DoUnits(units), on_event)
        self._on_work_done()
        return outcome

    async def repeat(self, units: int) -> WorkDone:
        """Recompute the first `units` units, so that they can be revealed again."""
        self._on_work_done()
        return await self._run_units(DoUnits(units, repeat=True), None)

    async def _run_units(
        self, command: DoUnits, on_event: Callable[[BatchDone | Alive], Awaitable[None]] | None
    ) -> WorkDone:
        async def collect(event: BatchDone | Alive | ResultChunk) -> None:
            if isinstance(event, ResultChunk):
                collector.add(event)
            elif on_event is not None:
                await on_event(event)

        with self._collector() as collector:
            outcome = await self._exchange.ask(command, WorkDone, (BatchDone, Alive, ResultChunk), collect)
            return replace(outcome, result=collector.collected() or outcome.result)

    async def recheck(self, units: Sequence[int]) -> str:
        """Verify our own `units` with different kernels. Return the reason for a rejection, or an empty string."""
        return (await self._exchange.ask(Recheck(tuple(units)), Rechecked)).reason

    async def probes(self, unit: int, keys: Sequence[bytes]) -> tuple[bytes, ...]:
        """Return one probe per key for a finished unit."""
        probes = (await self._exchange.ask(TakeProbes(unit, tuple(keys)), Probed)).probes
        if len(probes) != len(keys):
            raise ExecutionFailed(f"the worker process sent {len(probes)} probes for {len(keys)} keys")
        return probes

    def stop(self) -> None:
        """Stop `work` after its next report, which takes a fraction of a second or one unit."""
        self._stop_requested = True

    async def show(self, leaf: int, part: Part, slices: bytes = b"") -> ShownState:
        """Reveal one part of the state at Merkle leaf `leaf`, whole or as `slices`."""

        async def collect(piece: ResultChunk) -> None:
            collector.add(piece)

        with self._collector() as collector:
            state = await self._exchange.ask(ShowPart(leaf, part.value, slices), ShownState, (ResultChunk,), collect)
            data = collector.collected()
        return state if data is None else replace(state, parts={part: data})

    async def copy(self, leaf: int, part: Part) -> ShownState:
        """Return one whole part of the state at `leaf`. See `WorkSession.copy`."""
        return await self.show(leaf, part)


class ProcessJudge:
    """Verifies one claim in a worker process."""

    def __init__(self, exchange: WorkerExchange, fetch_chunks: FetchChunks | None) -> None:
        self._exchange = exchange
        self._fetch_chunks = fetch_chunks

    async def judge(self, task: JudgingTask, result: Buffer, show: RevealState) -> Finding:
        """Verify a claim, serving the process's requests for states, training data and the result."""
        if await trio.to_thread.run_sync(cid_of, result) != task.claim.result:
            return Finding(ClaimStatus.UNAVAILABLE, "the result does not match the claim")

        async def serve_request(request: StateRequest | WantedChunks | WantedResult) -> None:
            if isinstance(request, StateRequest):
                state = await show(request.leaf, request.parts, request.slices)
                for part, data in state.parts.items() if state is not None else ():
                    await self._send(part.value, data)
                return await self._exchange.tell(
                    ShownParts(state and replace(state, parts=dict.fromkeys(state.parts, b"")))
                )
            if isinstance(request, WantedResult):
                await self._send(RESULT, result)
            elif self._fetch_chunks is None:
                raise ExecutionFailed("the worker process requested data that it already has")
            else:
                await self._fetch_chunks(request.chunks)
            await self._exchange.tell(Brought())

        command = JudgeClaim(case_of(task))
        return await self._exchange.ask(command, Finding, (StateRequest, WantedChunks, WantedResult), serve_request)

    async def _send(self, name: str, data: Buffer) -> None:
        for piece in pieces_of(name, data):
            await self._exchange.tell(piece)
