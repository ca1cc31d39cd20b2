"""An evaluation as one job of its buyer: its row in `job list`, its state, progress and cost, and its cancellation.

Its conversations have logs of their own, which no list shows. Its own log has no contract id, and is named `eval-N`.
"""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress

import trio

from .....client.requester.cancelling import end_abandoned
from .....protocol.contract.accounts import Contract
from .....protocol.errors import CyxError, ExecutionFailed, LocalError
from .....protocol.job_kinds import EVALUATION
from .....protocol.limits.job import DRAFT_POLL_S, DRAFTS_SWEPT
from .....protocol.limits.shared import MICRO
from .....protocol.problems import Problem
from .....protocol.units import JobId, MicroCyx
from .....scheduler.buyer.log.blocker import Blocker, BlockerCause, stage_of_cause
from .....scheduler.buyer.log.costs import ContractRecord, Settlement, write_contract
from .....scheduler.buyer.log.job_log import begin_job_log, read_job_log, read_submissions
from .....scheduler.buyer.log.phases import Outcome
from .....scheduler.buyer.log.stops import mark_delivered, read_stop
from .....scheduler.buyer.recorder import JobRecorder
from .....scheduler.buyer.terms import JobTerms
from .....scheduler.contract.events import PAID, Placed, Reached, Worked, clipped
from .....scheduler.contract.stage_facts import problem_facts
from .....scheduler.wire.party import Party
from .....scheduler.wire.supervision import plain_nursery

OnStage = Callable[[str, str], None]  # Takes a label, such as "queued", and a line for the user.
RESUME_HINT = "the same command buys only the missing responses"


class EvaluationCancelled(ExecutionFailed):
    """An evaluation was ended by `job cancel`."""


class EvaluationJob:
    """Writes the log of one evaluation."""

    def __init__(self, party: Party, on_stage: OnStage) -> None:
        self.on_stage = on_stage
        self._recorder = JobRecorder(party.wire.clock, party.journal, lambda event: None, programs=party.programs)
        self._recorder.job_log = begin_job_log(party.journal)
        self._costs = dict[JobId, int]()
        self._percent = 0

    @property
    def name(self) -> str:
        return self._recorder.job_log.name

    @property
    def cost_micro_cyx(self) -> int:
        return sum(self._costs.values())

    def note_queue_id(self, job: JobId) -> None:
        """Let `cyxnode queue` recognize the evaluation."""
        self._recorder.job_log.note_id(job)

    def set_blocker(self, blocker: Blocker | None) -> None:
        """Show what the evaluation waits for, if that has changed."""
        if blocker != self._recorder.job_log.blocker:
            self._recorder.set_blocker(None)  # A new place in the queue alone would not be logged.
            if blocker is not None:
                self._recorder.set_blocker(blocker)
                self.on_stage(stage_of_cause(blocker.cause), blocker.detail)

    def end_wait_for_turn(self) -> None:
        """Show the job as running, unless its node was busy during its turn and may still be."""
        if (blocker := self._recorder.job_log.blocker) is not None and blocker.cause is not BlockerCause.BUSY:
            self.set_blocker(None)

    def set_progress(self, fraction: float) -> None:
        if int(100 * fraction) != self._percent:
            self._percent = int(100 * fraction)
            self._recorder.emit(Worked(progress_ppm=int(MICRO * fraction), epoch=0, loss_micro=0))

    def set_cost(self, contract: Contract, cost: int) -> MicroCyx:
        """Record the signed total of one of its conversations, and return by how much that has grown."""
        increase = cost - self._costs.get(contract.job, 0)
        self._costs[contract.job] = cost
        settlement = Settlement(ending=PAID, cost=cost, price=cost)
        record = ContractRecord(job=contract.job, status="ended", contract=contract, settlement=settlement)
        with suppress(LocalError):  # The conversation's own log still has the cost.
            write_contract(self._recorder.journal, self._recorder.job_log.number, record)
        return MicroCyx(increase)

    @asynccontextmanager
    async def running(self, what: str, terms: JobTerms) -> AsyncIterator[None]:
        """List the job while the context is open, and log how it ends. Raises EvaluationCancelled."""
        recorder = self._recorder
        number = recorder.job_log.number
        recorder.programs.follow(number)
        ending = Reached("cancelled", f"it was interrupted; {RESUME_HINT}")
        try:
            self._begin(what, terms)
            async with plain_nursery() as nursery:
                nursery.start_soon(self._raise_when_cancelled)
                yield
                nursery.cancel_scope.cancel()
            ending = Reached("completed", "all responses have arrived", complete=True)
        except EvaluationCancelled:
            ending = Reached("cancelled", f"cancelled by its buyer; {RESUME_HINT}")
            raise
        except CyxError as error:
            is_unsold = isinstance(error, LocalError) and error.field == "wait"
            outcome = Outcome.UNSOLD if is_unsold else Outcome.FAILED
            ending = Reached.of("failed", problem_facts(Problem.of(error)), outcome=outcome)
            raise
        finally:
            with suppress(LocalError):  # With a full disk, the job is shown as one whose command has exited.
                recorder.emit(ending)
                mark_delivered(recorder.journal, number)
            recorder.programs.unfollow(number)

    def _begin(self, what: str, terms: JobTerms) -> None:
        recorder = self._recorder
        journal = recorder.journal
        for number, submission in read_submissions(journal, DRAFTS_SWEPT):
            if submission.kind == EVALUATION and (job_log := read_job_log(journal, number)) and not job_log.ended:
                end_abandoned(journal, recorder.programs, job_log, "failed")
        submission = Placed(
            kind=EVALUATION,
            what=clipped(what),
            price_limit=terms.budget,
            results="",
            process=os.getpid(),
            name=clipped(terms.name),
        )
        for event in submission, Reached("announced", "it looks for a node"), Reached("started", "it buys responses"):
            recorder.emit(event)

    async def _raise_when_cancelled(self) -> None:
        recorder = self._recorder
        while read_stop(recorder.journal, recorder.job_log.number) is None:  # noqa: ASYNC110 -- another process sets it
            await trio.sleep(DRAFT_POLL_S)
        raise EvaluationCancelled(f"{self.name} was cancelled; {RESUME_HINT}")
