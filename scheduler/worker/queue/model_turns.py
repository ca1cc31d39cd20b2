"""Gives a member's evaluation a place in the queue, and then the models' slot for its conversations.

An evaluation has no contract while it waits, since its buyer must stay to sign for the responses. So its place lasts
only while the buyer keeps asking for it. During its turn, later jobs wait, and anybody's chats go on. After TURN_MAX_S
it queues again if another job waits.
"""

from __future__ import annotations

from dataclasses import dataclass, field

import trio

from ....protocol.bounded_dict import BoundedDict
from ....protocol.errors import Refusal
from ....protocol.limits import trade as limits
from ....protocol.limits.conversation import TURN_KEPT_S, TURN_MAX_S, TURN_POLL_S
from ....protocol.messages.queue import TurnRequest, turn_id
from ....protocol.slots import main_slot
from ....protocol.units import JobId, NodeId
from ...wire.supervision import supervised
from .queue import JobQueue


@dataclass(slots=True)
class ModelTurn:
    """One evaluation's place. Cancelling `scope` gives it up."""

    buyer: NodeId
    progress_ppm: int = 0
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)


@dataclass(slots=True)
class ModelTurns:
    """The evaluations that wait for this node's models or use them."""

    queue: JobQueue
    by_job: dict[JobId, ModelTurn] = field(default_factory=dict)
    evicted: BoundedDict[JobId, None] = field(default_factory=lambda: BoundedDict(limits.QUEUED_JOBS_MAX))

    @property
    def pause_reason(self) -> str:
        return self.queue.why_paused((main_slot(self.queue.slots()),))

    def update(self, buyer: NodeId, request: TurnRequest) -> JobId:
        """Take, keep or give up a place, and return its id. Raises Refusal."""
        job = turn_id(buyer, request.nonce)
        if job not in self.by_job and job not in self.evicted and not request.is_done:
            self._check_admitted(buyer)
            self.by_job[job] = ModelTurn(buyer)
            self._enqueue(job)
            self.queue.records.chain.party.nursery.start_soon(supervised, job, self._keep_place, job)
        if (turn := self.by_job.get(job)) is not None:
            turn.progress_ppm = request.progress_ppm
            turn.scope.deadline = trio.current_time() + TURN_KEPT_S
            if request.is_done:
                turn.scope.cancel()
        return job

    def evict(self, job: JobId) -> None:
        """End an evaluation's place for the node's owner."""
        self.evicted[job] = None
        self.by_job[job].scope.cancel()

    def _check_admitted(self, buyer: NodeId) -> None:
        wire = self.queue.records.chain.party.wire
        if not (wire.policy.queues_jobs and wire.members.admits(buyer)) or self.queue.interactive is None:
            raise Refusal("this node has no queue for language models", peer=buyer)
        homes = [self.queue.home_of(turn.buyer) for turn in self.by_job.values()]
        if homes.count(self.queue.home_of(buyer)) >= limits.QUEUED_JOBS_PER_HOME_MAX:
            limit = limits.QUEUED_JOBS_PER_HOME_MAX
            raise Refusal(f"your home has {limit} evaluations in this node's queue, which is the limit", peer=buyer)

    def _enqueue(self, job: JobId) -> None:
        ticket = self.queue.new_ticket(job, self.by_job[job].buyer, None, limits.LONG_WORK_MS)
        ticket.had_turn = False
        ticket.is_for_models = True
        self.queue.tickets[job] = ticket
        self.queue.dispatch()

    async def _keep_place(self, job: JobId) -> None:
        """Queue again after each turn that was too long, until the place is given up."""
        leases = self.queue.leases.by_job
        used_s = 0.0
        try:
            with self.by_job[job].scope:
                while True:
                    await trio.sleep(TURN_POLL_S)
                    if job in leases and not self.pause_reason:
                        used_s += TURN_POLL_S
                    if used_s >= TURN_MAX_S and self.queue.tickets:
                        used_s = 0.0
                        del leases[job]
                        self._enqueue(job)
        finally:
            del self.by_job[job]
            self.queue.tickets.pop(job, None)
            leases.pop(job, None)
            self.queue.dispatch()
