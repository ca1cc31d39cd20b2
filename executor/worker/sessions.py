"""Trainings and predictions in a single-use worker process: the sessions of the port Compute."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection
from itertools import islice

import trio

from ...protocol.contract.accounts import Contract, State
from ...protocol.contract.draw import steps_drawn
from ...protocol.envelope.cid import cid_of
from ...protocol.errors import ExecutionFailed
from ...protocol.limits.trade import STEPS_CHECKED
from ...protocol.messages.deal import ClaimFile
from ...protocol.ports.compute import Attempt, BatchDone, Finding, Show, WorkDone
from ...protocol.tree import Part, ShownState
from ..limits import REPLACED_MAX
from ..training.case import Case, Wanted, WantedChunks
from .conversation import Conversation
from .wire import Alive, Brought, DoUnits, JudgeClaim, ShownParts, ShowPart, Stop, TryUnit

Bring = Callable[[Collection[int]], Awaitable[None]]
_EVENTS = (BatchDone,)


class ProcessWork:
    """One order in one process. Commands run one after another; the first failure ends the session."""

    def __init__(self, talk: Conversation) -> None:
        self._talk, self._stopped = talk, False

    async def attempt(self) -> Attempt:
        """Compute the first unit, and forget it. The worker plans by the deadline of the caller's cancel scope."""
        return await self._talk.ask(TryUnit(trio.current_effective_deadline() - trio.current_time()), Attempt)

    async def work(self, emit: Callable[[BatchDone], Awaitable[None]]) -> WorkDone:
        """Hand each event to `emit`; while it waits, the worker soon waits too."""

        async def hear(event: BatchDone | Alive) -> None:
            if self._stopped:
                self._stopped = False
                await self._talk.tell(Stop())
            if not isinstance(event, Alive):
                await emit(event)

        return await self._talk.ask(DoUnits(0), WorkDone, (BatchDone, Alive), hear)

    async def repeat(self, units: int) -> WorkDone:
        """Compute the first units once more."""
        return await self._talk.ask(DoUnits(units), WorkDone, (BatchDone,))

    def stop(self) -> None:
        """End `work` after the next thing that it reports: within a fraction of a second, or one unit."""
        self._stopped = True

    async def show(self, leaf: int, part: Part) -> ShownState:
        """Any part of any state that was worked through."""
        return await self._talk.ask(ShowPart(leaf, part.value), ShownState)


def case_of(claim: ClaimFile, contract: Contract, delivered: bytes) -> Case:
    """What a juror is told."""
    return Case(
        root=claim.root,
        units=claim.units,
        result=claim.result,
        fault=contract.fault,
        drawn=tuple(islice(steps_drawn(contract), STEPS_CHECKED + REPLACED_MAX)),
        count=STEPS_CHECKED,
        objected=contract.step if contract.state is State.OBJECTED else 0,
        delivered=delivered,
    )


class ProcessJudge:
    """A juror at one claim, in a process of its own."""

    def __init__(self, talk: Conversation, bring: Bring | None, *, reads_result: bool = False) -> None:
        self._talk, self._bring, self._reads_result = talk, bring, reads_result

    async def judge(self, claim: ClaimFile, result: bytes, contract: Contract, show: Show) -> Finding:
        """See the port."""
        if cid_of(result) != claim.result:
            return Finding(None, claim.units, "the result is not the one that the claim names")
        case = case_of(claim, contract, result if self._reads_result else b"")

        async def answer(wanted: Wanted | WantedChunks) -> None:
            if isinstance(wanted, Wanted):
                return await self._talk.tell(ShownParts(await show(wanted.leaf, wanted.parts)))
            if self._bring is None:
                raise ExecutionFailed("the worker process wants data that it has")
            await self._bring(wanted.chunks)
            await self._talk.tell(Brought())

        return await self._talk.ask(JudgeClaim(case), Finding, (Wanted, WantedChunks), answer)
