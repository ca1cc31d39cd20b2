"""The worker's side of one contract: a loop that owns the device, and a task that gets the work paid.

A job is paid in instalments. For each, the worker sends a claim to the chain, and jurors then verify some of its steps.

Two activities need the device: computing an instalment, and rebuilding states for a claim's jury. Doing everything in
sequence would leave it idle while jurors verify, which can take longer than the instalment did. So `ClaimSender`
(`claims/claims.py`) does the waiting for the chain, the jurors and the buyer, and the loop only decides what the device
does next. It takes the first of these that applies:

    serve    A claim has posted a `DeviceRequest`. It goes first, because a deposit and a payment depend on it.
    compute  An instalment is left, and all computed work is paid or in the open claim.
    rest     Neither applies. The loop frees the device's memory, and waits for a change.

For example, a contract on a market has three instalments of 100 s each, and its jurors need 150 s for a claim. The
times are simulated, and rounded to seconds.

    time   the loop              the claims
      0 s  computes 1
    101 s  serves claim 1        Claim 1 is sent, and its jury begins.
    102 s  computes 2
    203 s  rests
    252 s  serves claim 2        Claim 1 is paid. Claim 2 is sent.
    254 s  computes 3
    354 s  rests
    403 s  serves claim 3        Claim 2 is paid. Claim 3 is sent.
    435 s  rests
    554 s                        Claim 3 is paid, and the contract is closed.

The loop rests at 203 s because instalment 2 is not claimed yet, and would be worthless if claim 1 failed. In a group it
would go on with instalment 3, as far as the disk allows (`claims/group_claims.py`). Serving the last claim takes
longer, since nothing else needs the device: the jurors are served from memory for 30 s before the states are saved.

The loop keeps no plan. An owner's pause, a jury that needs states, or a fault only ends the current step, and the loop
then chooses again. An interrupted instalment resumes from its last checkpoint, and `recovery.py` prepares the retry of
a failed step. Each choice follows from the chain and the stored record (`training/backlog.py`), so a restarted
worker resumes in the same way.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import TypeAlias

import trio

from ...protocol.contract.accounts import Contract
from ...protocol.contract.money import first_claim_units
from ...protocol.errors import ChainReset, CyxError
from ...protocol.job_kinds import traits
from ...protocol.limits import deal as limits
from ...protocol.messages.queue import QueueEnding, QueueState
from ...protocol.order import AnswerOrder
from ...protocol.ports.compute import Compute, ComputeMode
from ...protocol.units import format_cyx
from ..contract.events import ending
from ..contract.watcher import FollowedContract
from ..wire.supervision import plain_nursery
from .claims.claims import ClaimStage, DeviceRequest
from .claims.policy import WorkerPolicy
from .claims.unpaid import UnpaidWork
from .network_kinds import WorkerRules
from .queue.queue import JobQueue
from .recovery import Recovery
from .training.backlog import Backlog, GiveUp, Instalment
from .training.changes import Changes
from .training.computation import Computation
from .training.faults import Faults
from .training.metrics_log import MetricsLog
from .training.progress import ProgressReporter
from .training.runner import InstalmentRunner, WorkPaused
from .training.session import BeginWork, SessionHandle

Step: TypeAlias = Instalment | DeviceRequest
OVERDUE = "no new step for a while; its process is restarted if that lasts"
NOTICE = "the buyer gave notice"
REMOVED = "the buyer is no longer a member of the network"


@dataclass(frozen=True, slots=True)
class ContractStatus:
    """What a contract is doing at its worker. Everybody reads this through the job's `QueueEntry`."""

    state: QueueState
    cause: str = ""


class ContractRun:
    """The worker's side of one contract. `nursery` owns its sessions, of which `session` is the trial's."""

    def __init__(
        self,
        contract: Contract,
        session: SessionHandle | None,
        nursery: trio.Nursery,
        compute: Compute,
        begin_work: BeginWork,
        queue: JobQueue,
        policy: WorkerPolicy,
        rules: WorkerRules,
        why_paused: Callable[[str], str],
        on_computed: Callable[[int], None],
    ) -> None:
        records = queue.records
        self.job = contract.job
        self._chain = records.chain
        self._party = records.chain.party
        self._queue = queue
        self._policy = policy
        self._changes = Changes()
        self._step: Step | None = None
        self._step_scope = trio.CancelScope()
        self._backlog_limit = ""  # Why the loop last refrained from computing ahead.
        self.is_closing = False  # The worker has given up, so an acceptance comes too late.
        self.followed = FollowedContract(self._chain, contract, self._on_change)
        self.backlog = Backlog(records, self.followed, rules.claims_type.min_units(contract.terms))
        self.traits = traits(self.backlog.order.kind)
        mode = max(policy.compute_mode, records.of(self.job).mode if session is None else session.mode)
        mode = ComputeMode.PLAIN if isinstance(self.backlog.order, AnswerOrder) else mode
        self.faults = Faults(self.job, mode, rules.compute_limits.retry_delays_s)
        memory_mb = rules.turn_type.memory_to_wait_for(contract.terms)
        self.runner = InstalmentRunner(
            compute, begin_work, nursery, queue, self.followed, self.faults, session, rules.compute_limits, memory_mb
        )
        self.turn = rules.turn_type(contract, self.runner, queue, why_paused)
        self.progress = ProgressReporter(self._chain, contract, self.backlog.order)
        self.unpaid = UnpaidWork(records, self.followed, self.backlog, self.progress, self._changes)
        self.claims = rules.claims_type(
            records,
            self.followed,
            self.backlog,
            self.unpaid,
            self.runner,
            self.turn,
            policy,
            rules.claim_limits,
            self._changes,
        )
        self._computation = Computation(
            records,
            contract.terms,
            self.backlog,
            self.runner,
            self.turn,
            self.faults,
            self.progress,
            MetricsLog(self._party.journal, self.job),
            self.claims.plan_rechecks,
            on_computed,
            rules.on_overrun,
        )
        self._recovery = Recovery(self._computation, self.claims, self.stop)
        self._stored_units = max(self.backlog.claims(), default=contract.paid_units)

    @property
    def contract(self) -> Contract:
        """The contract's state at the latest read."""
        return self.followed.contract

    @property
    def is_computing(self) -> bool:
        return isinstance(self._step, Instalment)

    @property
    def computed_units(self) -> int:
        return max(self.progress.reached(), self._stored_units * self.backlog.order.units // self.contract.terms.units)

    @property
    def last_units(self) -> int:
        """The units after which the work ends: all that are ordered, or after a stop those of the last claim."""
        if not self.backlog.stop_reason:
            return self.backlog.order.units
        if self.runner.stopped or (instalment := self.backlog.next_to_compute()) is None:
            return self.computed_units
        return max(self.computed_units, instalment.done + min(instalment.units, self.backlog.min_units))

    @property
    def status(self) -> ContractStatus:
        fault = self.faults.reason if self.faults.error is not None else ""
        if self._step is not None and not self.turn.is_waiting:
            if self.turn.is_frozen:
                return ContractStatus("paused", self._queue.why_paused(self.runner.slots()))
            activity = self._computation.activity if self.is_computing else "preparing a claim"
            activity = OVERDUE if self._computation.is_overdue else activity
            return ContractStatus("running", "; ".join(filter(None, (activity, fault or self.unpaid.reported_reason))))
        if fault and not self.turn.is_waiting:
            return ContractStatus("paused", fault)
        if (payment_state := self.unpaid.reported_state) != "working":
            return ContractStatus(payment_state, self.unpaid.reason)
        if self.turn.is_waiting:
            obstacle = self._queue.obstacle(self._queue.tickets[self.job])
            return ContractStatus("paused" if obstacle else "queued", obstacle)
        if self._chain.is_unreachable:
            return ContractStatus("paused", f"the computed work waits, because {self._chain.outage}")
        return ContractStatus("verifying" if self.computed_units else "running")

    @property
    def needs_node(self) -> bool:
        """Whether a shutdown should wait for this contract, because it is about to be paid, saved or closed.

        Jurors and the chain may stay away for hours, so they are waited for only if real money is at risk.
        """
        if self.runner.has_session or self.claims.risks_deposit:
            return True
        is_settling = self.contract.claim is not None or self.turn.is_handing_over
        is_held_up = self.unpaid.state != "working" or (self.turn.is_paused and self.turn.is_waiting)
        return (self.is_closing or (is_settling and not is_held_up)) and not self._chain.is_unreachable

    def stop(self, reason: str, *, immediately: bool = False) -> None:
        """Stop computing, claim the finished work, and close the contract."""
        self._computation.stop(reason, immediately=immediately)
        self.update()

    def hand_over(self, reason: str) -> None:
        """Stop at once, and claim the finished work even if the slots are paused."""
        self.turn.is_handing_over = True
        self.stop(reason, immediately=True)

    def update(self) -> None:
        """Make the contract react to a change, such as a pause."""
        self._interrupt_if_due()
        self._changes.notify()

    async def run(self) -> None:
        """Work until the contract is closed. Raise ChainReset if the chain was reset."""
        async with plain_nursery() as nursery:
            nursery.start_soon(self.followed.run)
            nursery.start_soon(self.progress.run, lambda: max(0, self.last_units - self.computed_units))
            nursery.start_soon(self._work_and_close)
            nursery.start_soon(self._watch_network)
            await self.followed.until(lambda contract: False)
            nursery.cancel_scope.cancel()
        await self._free_device()
        self.runner.discard_checkpoints(lambda done: True)
        if (result_ending := self.backlog.result_ending()) is not None:  # The chain does not show it to the buyer.
            self._queue.record_ending(self.job, self.contract.requester, *result_ending)
        outcome = ending(self.contract)
        self._party.counts[f"jobs_ended/{outcome.ending}"] += 1
        self._chain.emit(self.job, outcome)

    async def _work_and_close(self) -> None:
        try:
            await self._size_first_instalment()
            async with plain_nursery() as nursery:
                nursery.start_soon(self._use_device)
                nursery.start_soon(self._changes.until, self._interrupt_if_due)
                await self.claims.run()
                nursery.cancel_scope.cancel()
        except ChainReset:
            raise
        except (GiveUp, CyxError) as error:
            self.is_closing = True
            self._chain.reached(self.job, "gave up", str(error))
            queue_ending: QueueEnding = "cancelled" if self.contract.notice_slot else "node"
            self._queue.record_ending(self.job, self.contract.requester, queue_ending, str(error))
            await self.progress.explain(str(error), self.claims.opinions)
        await self._free_device()
        await self.followed.close()

    async def _size_first_instalment(self) -> None:
        terms = self.contract.terms
        if self._policy.starts_small and terms.min_jury:
            self.backlog.first_units = terms.instalment
            with self._chain.unless_unreachable():
                if (purse := await self._chain.ask(self._party.ledger.purse, self._party.me, job=self.job)) is not None:
                    self.backlog.first_units = first_claim_units(terms, purse.free_stake, self._chain.config)

    async def _watch_network(self) -> None:
        """Cancel a removed buyer's job. Close a contract that a restore has rewound, whose earlier states are gone."""
        while not self.followed.undone.is_set():
            with trio.move_on_after(limits.CONTRACT_READ_S[1]):
                await self.followed.undone.wait()
            if not (self.backlog.stop_reason or self._party.wire.members.admits(self.contract.requester)):
                self.stop(REMOVED, immediately=True)
        await self.followed.close()

    def _on_change(self, old: Contract, new: Contract) -> None:
        if new.notice_slot and not old.notice_slot:
            self.stop(NOTICE)
        if new.paid_units > old.paid_units:
            self.runner.discard_checkpoints(lambda done: done < new.paid_units)
            self.unpaid.set_refusal(None)
            self.unpaid.set_state("working")
            price = format_cyx(new.spent - old.spent)
            self._party.counts["claims_paid"] += 1
            self._chain.reached(self.job, "claim paid", f"{new.paid_units} of {new.terms.units} units, {price} CYX")
        if old.claim is not None and new.claim != old.claim and new.result != old.claim.digest:
            is_repeated = new.claims > old.claims
            if is_repeated or new.claim is None:
                self._party.counts["claims_failed"] += 1
        self.progress.announce_change()
        self.update()

    # the loop ---------------------------------------------------------------------------------------------------------

    async def _use_device(self) -> None:
        while True:
            with self._changes.interrupting() as wait:
                step = await self._wait_for_step()
            if wait.cancel_called or step is None:
                continue
            began_s = trio.current_time()
            try:
                await self._run_step(step)
            except (GiveUp, CyxError) as error:
                await self.runner.close()
                if isinstance(step, Instalment):
                    await self._recovery.after_instalment(step, error, trio.current_time() - began_s)
                else:
                    await self._recovery.after_claim(error)
            self.update()

    async def _wait_for_step(self) -> Step | None:
        """Choose the next use of the device and wait for the turn. Return None if the choice must be made again."""
        if self.claims.is_about_to_ask():
            await trio.sleep(limits.CLAIM_POLL_S)
            return None
        if (step := self.claims.request or self._next_instalment()) is None:
            await self._rest()
            return None
        has_fault = self.faults.error is not None
        is_claim = isinstance(step, DeviceRequest)
        if not self._computation.needs_slot:
            await trio.sleep_until(self.faults.retry_at_s)
            return step
        is_optional = not is_claim and self.backlog.stop_reason and not self.turn.is_handing_over
        with trio.move_on_after(limits.STOPPED_TURN_WAIT_S if is_optional else math.inf):
            if has_fault and (self.claims.is_urgent or not self.turn.is_paused):
                await trio.sleep_until(self.faults.retry_at_s)
            if self.claims.is_urgent:
                self.turn.take_out_of_turn()
            else:
                gives_way = not (is_claim or self.backlog.has_unfinished) and self._queue.is_wanted(self.turn.slots)
                await self.turn.take(for_claim=is_claim, queues_again=has_fault or gives_way)
            return step
        self._recovery.drop_unfinished(self.backlog.stop_reason)
        return None

    def _next_instalment(self) -> Instalment | None:
        """Return the instalment to compute now. One may always be computed while the one before it is verified."""
        unpaid_count = len(self.backlog.claims())
        instalment = self.backlog.next_to_compute()
        if instalment is None or self.unpaid.state == "refused" or (unpaid_count and self.claims.is_audit):
            return None
        claimed_count = 0 if self.contract.claim is None else 1
        is_all_work_claimed = unpaid_count <= claimed_count
        if is_all_work_claimed:
            return instalment
        if not self.claims.lets_work_run_ahead:
            return None
        limit = self.backlog.why_full(self._policy.checkpoints_bytes // max(1, len(self._queue.slots())))
        if limit and limit != self._backlog_limit:
            self._chain.warn(self.job, f"computing stops until the next payment: {limit}")
        self._backlog_limit = limit
        return None if limit else instalment

    async def _rest(self) -> None:
        """Free the device's memory, and also its slots unless they will be needed again soon."""
        self.faults.error = None
        await self.runner.close()
        has_more_work = self.backlog.next_to_compute() is not None and not self.turn.is_paused
        has_more_claims = len(self.backlog.claims()) > 1 and self.contract.claim is not None and not self.turn.is_paused
        if (has_more_work or has_more_claims) and not self.claims.is_held_up:
            await trio.sleep(limits.TURN_IDLE_S)
        self.turn.rest(has_more_work=has_more_work)
        await trio.sleep(limits.CONTRACT_READ_S[1] if has_more_work else math.inf)  # The disk may have room by then.

    async def _run_step(self, step: Step) -> None:
        self._step = step
        try:
            with trio.CancelScope() as self._step_scope, suppress(WorkPaused):
                await (self._computation.compute(step) if isinstance(step, Instalment) else self.claims.serve(step))
                self.faults.error = None
                return
            await self.runner.close()  # It may be in the middle of a command.
        finally:
            self._step = None

    def _interrupt_if_due(self) -> None:
        """End the current step if the owner or a jury needs the device, or if nobody waits for the step any more."""
        if self.is_computing:
            is_paused = self.turn.is_paused and self._computation.needs_slot
            is_due = is_paused or self.claims.stage is ClaimStage.DRAWN or self.unpaid.state == "refused"
        else:
            is_due = self._step is not self.claims.request or (self.turn.is_paused and not self.claims.is_urgent)
        if is_due:
            deadline = trio.current_time() + (limits.PAUSE_SAVE_S if self.runner.pause() else 0)
            self._step_scope.deadline = min(self._step_scope.deadline, deadline)

    async def _free_device(self) -> None:
        await self.runner.close()
        self.turn.release()
