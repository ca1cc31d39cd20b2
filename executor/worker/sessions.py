"""Trainings and predictions in a single-use worker process: the sessions of the port Compute."""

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

Bring = Callable[[Collection[int]], Awaitable[None]]
_SMALL = partial(Collector, None, STATE_MAX_BYTES)


class ProcessWork:
    """One order in one process. Commands run one after another; the first failure ends the session."""

    def __init__(
        self,
        talk: WorkerExchange,
        collector: Callable[[], Collector] = _SMALL,
        worked: Callable[[], None] = lambda: None,
    ) -> None:
        """`worked` is called when all that is left to do serves a claim."""
        self._talk = talk
        self._collector = collector
        self._stopped = False
        self._worked = worked

    async def attempt(self, perturbed_runs: int = PERTURBED_RUNS_MAX) -> TrialResult:
        """Compute the first unit, and forget it. The worker plans by the deadline of the caller's cancel scope."""
        left_s = trio.current_effective_deadline() - trio.current_time()
        return await self._talk.ask(TryUnit(time.monotonic() + left_s, perturbed_runs), TrialResult)

    async def work(self, emit: Callable[[BatchDone], Awaitable[None]], units: int = 0) -> WorkDone:
        """Hand each event to `emit`; while it waits, the worker soon waits too."""

        async def hear(event: BatchDone | Alive) -> None:
            if self._stopped:
                self._stopped = False
                await self._talk.tell(StopTraining())
            if not isinstance(event, Alive):
                await emit(event)

        done = await self._do(DoUnits(units), hear)
        self._worked()
        return done

    async def repeat(self, units: int) -> WorkDone:
        """Compute the first units once more."""
        self._worked()
        return await self._do(DoUnits(units, repeat=True), None)

    async def _do(self, command: DoUnits, hear: Callable[[BatchDone | Alive], Awaitable[None]] | None) -> WorkDone:
        async def collect(event: BatchDone | Alive | ResultChunk) -> None:
            if isinstance(event, ResultChunk):
                collector.add(event)
            elif hear is not None:
                await hear(event)

        with self._collector() as collector:
            done = await self._talk.ask(command, WorkDone, (BatchDone, Alive, ResultChunk), collect)
            return replace(done, result=collector.collected() or done.result)

    async def recheck(self, units: Sequence[int]) -> str:
        """See the port."""
        return (await self._talk.ask(Recheck(tuple(units)), Rechecked)).reason

    async def probes(self, unit: int, keys: Sequence[bytes]) -> tuple[bytes, ...]:
        """See the port."""
        probes = (await self._talk.ask(TakeProbes(unit, tuple(keys)), Probed)).probes
        if len(probes) != len(keys):
            raise ExecutionFailed(f"the worker process sent {len(probes)} probes for {len(keys)} keys")
        return probes

    def stop(self) -> None:
        """End `work` after the next thing that it reports: within a fraction of a second, or one unit."""
        self._stopped = True

    async def show(self, leaf: int, part: Part, slices: bytes = b"") -> ShownState:
        """Any part of any state that was worked through."""

        async def collect(piece: ResultChunk) -> None:
            collector.add(piece)

        with self._collector() as collector:
            shown = await self._talk.ask(ShowPart(leaf, part.value, slices), ShownState, (ResultChunk,), collect)
            large = collector.collected()
        return shown if large is None else replace(shown, parts={part: large})

    async def copy(self, leaf: int, part: Part) -> ShownState:
        """See the port."""
        return await self.show(leaf, part)


class ProcessJudge:
    """A juror at one claim, in a process of its own."""

    def __init__(self, talk: WorkerExchange, bring: Bring | None) -> None:
        self._talk = talk
        self._bring = bring

    async def judge(self, task: JudgingTask, result: Buffer, show: RevealState) -> Finding:
        """See the port."""
        if await trio.to_thread.run_sync(cid_of, result) != task.claim.result:
            return Finding(ClaimStatus.UNAVAILABLE, "the result does not match the claim")

        async def answer(wanted: StateRequest | WantedChunks | WantedResult) -> None:
            if isinstance(wanted, StateRequest):
                shown = await show(wanted.leaf, wanted.parts, wanted.slices)
                for part, data in shown.parts.items() if shown is not None else ():
                    await self._send(part.value, data)
                return await self._talk.tell(
                    ShownParts(shown and replace(shown, parts=dict.fromkeys(shown.parts, b"")))
                )
            if isinstance(wanted, WantedResult):
                await self._send(RESULT, result)
            elif self._bring is None:
                raise ExecutionFailed("the worker process requested data that it already has")
            else:
                await self._bring(wanted.chunks)
            await self._talk.tell(Brought())

        command = JudgeClaim(case_of(task))
        return await self._talk.ask(command, Finding, (StateRequest, WantedChunks, WantedResult), answer)

    async def _send(self, name: str, data: Buffer) -> None:
        for piece in pieces_of(name, data):
            await self._talk.tell(piece)
