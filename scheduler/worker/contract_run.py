"""Carries out one contract by computing, claiming and collecting payment for each instalment.

The next instalment is computed while a claim is being verified. Each step follows from the chain and the stored record,
so a restarted worker resumes on its own. The buyer receives reports but does not have to be online.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable

import trio
from msgspec.structs import replace

from ...protocol.contract.accounts import NO_DIGEST, Contract
from ...protocol.contract.draw import drawn_units
from ...protocol.contract.instructions import Close
from ...protocol.contract.money import break_even_units, claim_price, first_claim_units, may_claim, next_claim_units
from ...protocol.errors import ChainReset, CyxError, ExecutionFailed, LocalError
from ...protocol.limits import deal as limits
from ...protocol.limits.verification import DRAWN_SAVED_AFTER_S
from ...protocol.order import AnswerOrder, TrainOrder, decode_order
from ...protocol.ports.compute import BatchDone, WorkDone
from ...protocol.units import JobId, base58, format_cyx
from ..contract import instalments
from ..contract.events import ending
from ..contract.records import ContractStore, StoredClaim
from ..contract.stake import FreeStake
from ..contract.watcher import FollowedContract, backoff, log
from ..wire.supervision import plain_nursery
from .backlog import why_backlog_is_full
from .claim_writer import note_evaluation, write_claim
from .claims import ClaimRefused, ClaimSender
from .device_turn import GiveUp
from .drawn_states import discard_drawn_states
from .evidence import ClaimEvidence
from .jurors import IsLive
from .metering import WorkMeter
from .metrics_log import MetricsLog
from .overrun import wait_for_overrun
from .policy import WorkerPolicy
from .progress import NO_PROGRESS, ProgressReporter
from .runner import Instalment, InstalmentRunner
from .throughput import serial_slowdown
from .unpaid import UnpaidWork


class ContractRun:
    """The worker's side of one contract.

    `on_computed` is called with a unit count once the last unit is computed, and `before_instalment` may pass the slots
    to another contract. An `audit` collects all jurors' opinions on the first claim, reports them to the buyer and is
    never paid. With `starts_small`, the first claim is sized to the free stake, and earnings are staked until whole
    instalments can be claimed.
    """

    def __init__(
        self,
        records: ContractStore,
        runner: InstalmentRunner,
        contract: Contract,
        is_live: IsLive,
        on_computed: Callable[[int], None],
        free_stake: FreeStake,
        policy: WorkerPolicy,
        before_instalment: Callable[[], Awaitable[None]],
        *,
        audit: bool = False,
        starts_small: bool = False,
    ) -> None:
        self._chain = records.chain
        self._records = records
        self.runner = runner
        self._on_computed = on_computed
        self._policy = policy
        self._before_instalment = before_instalment
        self.turn = runner.turn
        self._audit = audit
        self._starts_small = starts_small
        self._first_units = contract.terms.instalment
        self._order = instalments.claimed_order(decode_order(records.of(contract.job).order))
        self.followed = FollowedContract(self._chain, contract, self._on_change)
        self.progress = ProgressReporter(self._chain, contract, self._order)
        self._metrics_log = MetricsLog(self._chain.party.journal, contract.job)
        self.unpaid = UnpaidWork(records, self.followed, self.progress)
        self.claims = ClaimSender(
            records, runner, self.followed, self.unpaid, policy, self._order, is_live, free_stake, audit=audit
        )
        self._stop_reason = "the buyer gave notice" if contract.notice_slot else ""
        self._computing: Instalment | None = None
        self.is_closing = False  # The worker has given up, so an acceptance comes too late.
        self.turn.stop_waiting(self._stop_reason)

    @property
    def contract(self) -> Contract:
        """The contract's state at the latest read."""
        return self.followed.contract

    @property
    def job(self) -> JobId:
        return self.contract.job

    @property
    def is_computing(self) -> bool:
        return self._computing is not None

    @property
    def can_pause(self) -> bool:
        """Whether the job can continue after a pause. Responses have no checkpoints, and a stopped job is ending."""
        return not (isinstance(self._order, AnswerOrder) or self._stop_reason)

    @property
    def needs_node(self) -> bool:
        """Whether a shutdown should wait for this contract, because it is about to be paid, saved or closed.

        Missing jurors may stay away for hours, so they are waited for only if a deposit of real money is at risk.
        """
        if self.runner.has_session or self.is_closing:
            return True
        if self.contract.claim is None:
            return self.turn.is_handing_over and self.unpaid.state == "working"
        is_money_free = self._policy.has_faucet or self._policy.members.has_list
        return self.unpaid.state == "working" or not is_money_free

    def hand_over(self, reason: str) -> None:
        """Stop at once, claim the finished work even if the slots are paused, and close the contract."""
        self.turn.is_handing_over = True
        self.stop(reason, immediately=True)

    def stop(self, reason: str, *, immediately: bool = False) -> None:
        """Claim the finished work and close the contract.

        Unless `immediately` is set, the work first continues until its price covers the jurors' fees.
        """
        self._stop_reason = self._stop_reason or reason
        self.turn.stop_waiting(self._stop_reason)
        done = self.progress.reached() - self._computing.done if self._computing is not None else 0
        if immediately or done >= break_even_units(self.contract.terms):
            self.runner.stop()

    async def run(self) -> None:
        """Work until the contract is closed. Raise ChainReset if the chain was reset."""
        async with plain_nursery() as nursery:
            nursery.start_soon(self.followed.run)
            nursery.start_soon(self.progress.run)
            nursery.start_soon(self.turn.release_when_idle)
            nursery.start_soon(self._work_and_close)
            nursery.start_soon(self._close_if_undone)
            await self.followed.until(lambda contract: False)
            nursery.cancel_scope.cancel()
        await self._release_device()
        self._drop_superseded()
        outcome = ending(self.contract)
        self._chain.party.counts[f"jobs_ended/{outcome.ending}"] += 1
        self._chain.emit(self.job, outcome)

    async def _release_device(self) -> None:
        await self.runner.close()
        self.turn.release()

    async def _close_if_undone(self) -> None:
        """Close a contract that a restore of the chain has rewound, since its earlier states are no longer stored."""
        await self.followed.undone.wait()
        await self.followed.commit(Close(self.job), done=lambda contract: False)

    def _on_change(self, old: Contract, new: Contract) -> None:
        if new.notice_slot and not old.notice_slot:
            self.stop("the buyer gave notice")
        if new.claims > old.claims or new.paid_units > old.paid_units:  # An unconfirmed claim may land in a pause.
            self.turn.set_serves_jury(new.claim is not None)
        if new.paid_units > old.paid_units:
            self._discard_paid_checkpoints(new)
            self.unpaid.set_refusal(None)
            self.unpaid.set_state("working")
            price = format_cyx(new.spent - old.spent)
            self._chain.party.counts["claims_paid"] += 1
            self._chain.reached(self.job, "claim paid", f"{new.paid_units} of {new.terms.units} units, {price} CYX")
        if old.claim is not None and new.claim != old.claim and new.result != old.claim.digest:
            self._chain.party.counts["claims_failed"] += new.claim is None or new.claims > old.claims
        self.progress.announce_change()

    async def _work_and_close(self) -> None:
        try:
            await self._work()
        except ChainReset:
            raise
        except (GiveUp, CyxError) as error:
            self.is_closing = True
            self.claims.evidence = None
            self._chain.reached(self.job, "gave up", str(error))
            await self.progress.explain(str(error), self.claims.opinions)
        await self.followed.commit(Close(self.job), done=lambda contract: False)

    async def _work(self) -> None:
        """Compute and claim instalments until all are paid.

        Raise GiveUp or a CyxError if the contract must end early.
        """
        if self._starts_small and self.contract.terms.min_jury and not self.contract.claims:
            party = self._chain.party
            if (purse := await self._chain.ask(party.ledger.purse, party.me, job=self.job)) is not None:
                self._first_units = first_claim_units(self.contract.terms, purse.free_stake, self._chain.config)
        while not self.contract.closed:
            paid_claim = self._drop_superseded()
            if paid_claim is not None and self._is_last(
                self.contract.paid_units - paid_claim.claim.charged, paid_claim
            ):
                return
            instalment = self._instalment(self.contract.paid_units, paid_claim)
            if self.contract.claim is None:
                stored_claim = await self._next_claim(instalment, paid_claim)
                stored_claim = await self._with_history(stored_claim, paid_claim)
            else:
                stored_claim = self.claims.find_claim(self.contract.claim.digest)
            units = instalment.done + stored_claim.claim.charged
            if not self.unpaid.acceptance(units):
                with self.unpaid.until_accepted(units):
                    await self._have_verified(instalment, stored_claim, paid_claim)
            if signature := self.unpaid.acceptance(units):
                await self.runner.close()  # The acceptance may have interrupted a command of the session.
                await self.claims.pay_accepted(instalment, stored_claim.digest, signature)

    async def _have_verified(
        self, instalment: Instalment, stored_claim: StoredClaim, paid_claim: StoredClaim | None
    ) -> None:
        """Get an instalment paid by a jury, and repeat its claim if jurors stay absent. Raise GiveUp if it fails."""
        if self.contract.claim is None:
            await self.claims.recheck(instalment, stored_claim, self._sample_recheck_units(stored_claim))
            await self.claims.send(instalment, stored_claim, self._compute_backlog)
        while self.contract.claim is not None:
            self.turn.set_serves_jury(True)
            try:
                failure = await self.claims.have_approved(instalment, self._work_ahead)
            except ClaimRefused as refusal:
                await self._keep_open(refusal)
                raise
            if not failure:
                return
            repeats = self.contract.claims - (0 if paid_claim is None else paid_claim.number) - 1
            if repeats >= self._policy.max_repeats or not may_claim(self.contract):
                raise GiveUp(failure)
            self._chain.warn(self.job, f"repeating the claim for a new jury: {failure}")
            await self.claims.send(instalment, stored_claim, self._compute_backlog)

    async def _keep_open(self, refusal: ClaimRefused) -> None:
        """Give the buyer time to accept a refused claim, unless it gives notice. Other jobs get the device."""
        clock = self._chain.party.wire.clock
        if clock.unix_ms() >= refusal.closes_at_ms:
            return
        self._chain.reached(self.job, "claim refused", str(refusal))
        self.unpaid.set_state("refused", str(refusal), self.claims.opinions)
        self.turn.set_serves_jury(False)
        await self._release_device()
        while clock.unix_ms() < refusal.closes_at_ms:
            with trio.move_on_after(limits.CONTRACT_READ_S[1]):  # Timers stand still while the machine is suspended.
                await self.followed.until(lambda contract: contract.notice_slot)
                return

    # instalments ----------------------------------------------------------------------------------------------------

    def _drop_superseded(self) -> StoredClaim | None:
        """Delete the data that the last paid claim supersedes, and return that claim while the contract is open."""
        contract = self.contract
        store = self._records.data.store
        if contract.claim is None:
            discard_drawn_states(self._chain.party.journal, store, self.job)
        self._discard_paid_checkpoints(contract)
        self._records.drop_superseded(self.job, contract.result, *([contract.claim.digest] if contract.claim else []))
        if contract.result == NO_DIGEST or contract.closed:
            return None
        return self.claims.find_claim(contract.result)

    def _discard_paid_checkpoints(self, contract: Contract) -> None:
        self.runner.compute.discard_checkpoints(
            lambda name: (
                name[:32] == self.job and (contract.closed or int.from_bytes(name[32:], "big") < contract.paid_units)
            )
        )

    def _instalment(self, done: int, previous: StoredClaim | None) -> Instalment:
        order = instalments.instalment_order(self._order, done, None if previous is None else previous.claim)
        terms = self.contract.terms
        units = self._first_units
        if previous is not None:
            next_units = next_claim_units(terms, previous.claim.units, self._chain.config)
            units = next_units if self._starts_small and terms.min_jury else terms.instalment
        units = order.units if isinstance(order, AnswerOrder) else min(order.units, units)
        return Instalment(self.job, done, order, units)

    def _is_last(self, done: int, stored_claim: StoredClaim) -> bool:
        return instalments.is_last(self._order, done, stored_claim.claim)

    def _claim_after(self, previous: StoredClaim | None) -> StoredClaim | None:
        """Return the stored claim that follows `previous`, if it has already been computed."""
        digest = NO_DIGEST if previous is None else previous.digest
        return next(
            (
                candidate
                for candidate in self._records.of(self.job).claims
                if (candidate.claim.previous or NO_DIGEST) == digest
            ),
            None,
        )

    def _end_reason(self, previous: StoredClaim | None) -> str:
        """Return the reason not to start an instalment after `previous`, or an empty string.

        The first instalment always starts, so that even a stopped job has a result.
        """
        return "" if previous is None else self._stop_reason or previous.claim.ended

    async def _next_claim(self, instalment: Instalment, paid_claim: StoredClaim | None) -> StoredClaim:
        """Return the next claim, computing it if necessary.

        Raise GiveUp if it is not allowed or would not cover the fees.
        """
        if not may_claim(self.contract):
            raise GiveUp("the buyer gave notice")
        if (stored_claim := self._claim_after(paid_claim)) is None:
            if reason := self._end_reason(paid_claim):
                raise GiveUp(reason)
            stored_claim = await self._compute(instalment, paid_claim)
        terms = self.contract.terms
        claim = stored_claim.claim
        if claim.charged < break_even_units(terms) and not self._is_last(instalment.done, stored_claim):
            price = format_cyx(claim_price(terms, instalment.done, claim.charged))
            raise GiveUp(f"{self._stop_reason or claim.ended}; {price} CYX of finished work would not pay its jurors")
        return stored_claim

    async def _compute(self, instalment: Instalment, previous: StoredClaim | None) -> StoredClaim:
        meter = WorkMeter(self.runner.slots)
        if previous is not None:
            await self._before_instalment()
        done = await self.turn.use("compute", lambda: self._compute_until_paused(instalment, meter))
        total = instalment.done + done.units
        self._chain.reached(self.job, "worked", f"{total} units; {done.ended or 'the instalment is done'}")
        log.info("computed", job=base58(self.job), units=total)
        if done.ended or total == self._order.units:
            self._on_computed(0 if previous is not None or self.turn.was_interrupted else done.units)
            if not self.turn.has_queue:  # A new job's bid allows for this session's memory. A queued job's does not.
                self.turn.release()
        if not done.units:
            raise GiveUp(self._stop_reason or done.ended)
        if self._records.of(self.job).fingerprint != self.runner.placement.fingerprint:  # the job has moved
            self._records.update(self.job, fingerprint=self.runner.placement.fingerprint)
        report = meter.report(self._order, done, self.progress.final_micro(done, total))
        terms = self.contract.terms
        with self.turn.in_use():
            return await write_claim(self._records, self.runner, terms, instalment, previous, done, report)

    async def _compute_until_paused(self, instalment: Instalment, meter: WorkMeter) -> WorkDone:
        """Continue an instalment from its checkpoints. Only the time in this call counts as the job's."""
        terms = self.contract.terms
        earlier_progress = self.progress.latest  # It lies within this instalment if that was interrupted.

        async def emit(event: BatchDone) -> None:
            self._report(instalment, event)
            if self._stop_reason and not self.runner.stopped:
                self.stop(self._stop_reason)

        async def stop_at_overrun() -> None:
            def reached() -> int:  # Loading, moving, the owner's rules and conversations cause no overrun.
                is_loading = self.runner.is_moving or self.progress.latest is earlier_progress
                is_held_up = self.turn.is_frozen or self.runner.is_pausing or self.turn.is_shared
                return 0 if is_loading or is_held_up else max(0, self.progress.reached() - instalment.done)

            unit_s = max(1.0, terms.work_slots * self._chain.slot_s) / terms.units
            unit_s *= serial_slowdown(self.runner.slots())
            is_stream = isinstance(self._order, TrainOrder) and self._order.data_format == "token_stream"
            cause = await wait_for_overrun(
                unit_s, instalment.units, reached, self.progress.evaluated_units, has_long_steps=is_stream
            )
            if self._policy.members.has_list:  # The cause may be a game, and closing would strand a detached job.
                return self._chain.warn(self.job, f"{cause}; `cyxnode evict` would end the job")
            self._chain.warn(self.job, f"stopping early: {cause}")
            self.stop(cause, immediately=True)

        self._computing = instalment
        self.progress.begin_instalment()
        try:
            async with plain_nursery() as nursery:
                nursery.start_soon(meter.run)
                if not isinstance(self._order, AnswerOrder):  # answers are paid by the token, and differ in length
                    nursery.start_soon(stop_at_overrun)
                done = await self.runner.work(instalment, emit)
                nursery.cancel_scope.cancel()
        finally:
            self._computing = None
            self._metrics_log.flush()
        return done

    def _report(self, instalment: Instalment, event: BatchDone) -> None:
        if initial_metrics := event.initial_validation_micro:
            # In a progress report, the early stopping of older buyers would take step 0 for the first epoch.
            self._metrics_log.add(replace(NO_PROGRESS, validation_micro=initial_metrics), b"", 0)
            note_evaluation(self._records, instalment, 0, initial_metrics)
        note_evaluation(self._records, instalment, event.step, event.validation_micro or ())
        self.progress.emit(event)
        if event.metrics_micro:
            self._metrics_log.add(self.progress.latest, event.losses, self.progress.step_time_us)

    async def _with_history(self, stored_claim: StoredClaim, paid_claim: StoredClaim | None) -> StoredClaim:
        """Attach the history of paid claims, which the jurors and the buyer need, to a new claim."""
        if paid_claim is None or stored_claim.history:
            return stored_claim
        store = self._records.data_of(self.job, self.contract.requester).blobs
        previous = paid_claim.claim.previous or NO_DIGEST
        earlier = instalments.read_history(
            (paid_claim.history and await store.view(paid_claim.history)) or b"", previous
        )
        approvals = tuple(approval for approval in paid_claim.approvals if approval.juror in self.contract.signers)
        history = instalments.encode_history((*earlier, replace(paid_claim, approvals=approvals).approved))
        if len(history) > limits.HISTORY_MAX_BYTES:
            raise GiveUp("the contract has too many claims")
        stored_claim = replace(stored_claim, history=await store.put(history, until_ms=self._records.kept_until_ms()))
        self._records.hold(self.job, stored_claim)
        return stored_claim

    def _sample_recheck_units(self, stored_claim: StoredClaim) -> tuple[int, ...]:
        count = self.claims.recheck_plan(stored_claim).before_claim
        return drawn_units(self._chain.party.randomness.bytes(32), self.job, stored_claim.claim.units, count)

    # while a claim is judged ------------------------------------------------------------------------------------------

    async def _work_ahead(self, evidence: ClaimEvidence, instalment: Instalment, stored_claim: StoredClaim) -> None:
        """Save the open claim's evidence to free the device, and then compute the next instalment."""
        is_ending = self._is_last(instalment.done, stored_claim) or self._end_reason(stored_claim)

        async def save_evidence() -> None:
            await evidence.probes()
            with trio.move_on_after(DRAWN_SAVED_AFTER_S if is_ending else 0):
                await self.turn.wait_for_pause()
            await self._save_evidence(evidence)

        await self._until_paid(instalment, save_evidence)
        self.turn.set_serves_jury(False)
        await self.runner.close()
        if is_ending or self._end_reason(stored_claim):
            self.turn.release()
        elif not (self._claim_after(stored_claim) or self._audit):
            try:
                await self._compute(
                    self._instalment(instalment.done + stored_claim.claim.units, stored_claim), stored_claim
                )
            except (GiveUp, CyxError) as error:  # This failure must not prevent payment of the open claim.
                self._stop_reason = self._stop_reason or str(error)
        await self._until_paid(instalment, self._compute_backlog)

    async def _until_paid(self, instalment: Instalment, task: Callable[[], Awaitable[None]]) -> None:
        """Run a task until it ends or the instalment is paid."""

        async def cancel_when_paid() -> None:
            await self.followed.until(lambda contract: contract.paid_units > instalment.done)
            nursery.cancel_scope.cancel()

        async with plain_nursery() as nursery:
            nursery.start_soon(cancel_when_paid)
            await task()
            nursery.cancel_scope.cancel()

    async def _compute_backlog(self) -> None:
        """Compute further instalments while jurors are missing, if the network's money is free.

        This is cancelled when the next claim needs the device. The interrupted instalment resumes from its checkpoints.
        """
        while self._policy.has_faucet and not self._audit:
            await self.unpaid.wait_for_state("no jurors")
            if not (backlog := self.unpaid.claims()):
                return
            done = max(backlog)
            newest = backlog[done]
            if self._is_last(done - newest.claim.charged, newest) or self._end_reason(newest):
                return await self._release_device()
            claims = [stored_claim.claim for stored_claim in backlog.values()]
            data = self._records.data_of(self.job, self.contract.requester)
            share_bytes = self._policy.checkpoints_bytes // max(1, len(self.runner.compute.slots))
            try:
                if obstacle := why_backlog_is_full(self._order.kind, claims, data, share_bytes):
                    raise GiveUp(obstacle)
                await self._compute(self._instalment(done, newest), newest)
            except (GiveUp, CyxError) as error:  # The instalment is tried again when it is next in line.
                return self._chain.warn(self.job, f"computing stops until jurors return: {error}")
            finally:
                with trio.CancelScope(shield=True):
                    await self.runner.close()

    async def _save_evidence(self, evidence: ClaimEvidence) -> None:
        """Copy the evidence to disk, retrying after device failures.

        If the disk is full this waits until it is cancelled, and the session keeps serving the jury.
        """
        for delay_s in backoff(limits.JUROR_BACKOFF_S):
            try:
                return await evidence.save()
            except (ExecutionFailed, LocalError) as error:
                self._chain.warn(self.job, f"the checkpoints selected for verification are not stored: {error}")
                await trio.sleep(math.inf if isinstance(error, LocalError) else delay_s)
