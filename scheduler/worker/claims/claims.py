"""Gets a contract's computed instalments paid, one claim at a time and the oldest first.

A claim is the worker's commitment on the chain to the result of one instalment, which is a part of the job.

A claim locks a deposit, which is lost unless the claim is paid (see `protocol/contract/instructions.py`). The worker
therefore claims only when it can see the claim through: it has the funds, enough jurors are online, and the device is
its own. The device matters because the units to check are drawn after the claim, and the worker must then rebuild their
training states for the jury. Once those are on disk, the device is free for the next instalment.

    IDLE -> CHECKING -> DUE -> SENDING -> DRAWN -> WAITING (for the verdicts) -> IDLE
               '-> WAITING (for jurors or funds) -> DUE

`ClaimSender` does all the waiting, and never takes the device itself. In DUE and DRAWN it posts a `DeviceRequest`,
which the loop in `contract_run.py` carries out.

For example, an instalment is worth 30 CYX, a juror's fee is 0.5 CYX, and a juror needs 30 s. The times are simulated.

     0.0 s  CHECKING  The instalment is computed. The jurors are online, and the stake covers the deposit of 12 CYX.
     0.0 s  DUE       The loop has the device, and the instalment's states are at hand.
     0.0 s  SENDING   The worker sends `Claim`, and `Seat` in a later slot.
     0.9 s  DRAWN     The chain has drawn seven jurors and four units. Four jurors are a majority, so only the first
                      four are summoned (see `quorum.py`).
     1.9 s  WAITING   The drawn states are on disk, and the loop begins the next instalment.
     5.9 s            The second juror goes offline, so the fifth is summoned.
    30.9 s            Three jurors approve.
    35.9 s            The fifth approves, and the worker sends `Judge` with the four signatures.
    36.1 s  IDLE      The worker has 27 CYX more, each signer 0.5 CYX, and the deposit is free.

A claim can also end in these ways:

- Too many jurors stay absent beyond the judging time. The worker repeats the claim for a new jury, which costs the
  deposit. After `ClaimLimits.repeats_max` repeats, it gives up and the contract is closed. It never repeats
  a claim that any juror has rejected.
- So many jurors reject it that no majority is left. A new jury would check the same units, so there is no repeat. The
  contract is closed. On a network with a member list, the buyer first has a day to accept the claim.
- The buyer accepts the instalment, at any stage. Its signature pays without jurors or the device.

A contract without a jury needs no stage after CHECKING, since its `Claim` pays immediately. `group_claims.py` has
what differs in a group.

A worker sends a claim before it restores the claim's states, if this process has computed them. A juror on the same GPU
leaves the registry while the model is loaded, so the opposite order would never get a jury. After a restart or a device
error, the worker tries the replay first, since unclaimed work can still be computed again.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from enum import Enum, auto
from functools import partial

import trio
from msgspec.structs import replace

from ....protocol.causes import shortened
from ....protocol.contract.accounts import Contract, Terms
from ....protocol.contract.draw import approvals_needed, can_seat
from ....protocol.contract.instructions import Accept, Claim, Close, Instruction, Judge, Seat
from ....protocol.contract.money import break_even_units, claim_price, may_claim
from ....protocol.errors import DiskFull, LocalError
from ....protocol.limits import deal as limits
from ....protocol.limits.verification import DRAWN_SAVED_AFTER_S, DRAWN_SAVED_DELAYS_MAX
from ....protocol.messages.deal import Approval, PaymentState
from ....protocol.slots import device_text, main_slot
from ....protocol.units import NodeId, base58, format_cyx
from ...contract.records import ContractStore, StoredClaim
from ...contract.watcher import FollowedContract, backoff, log
from ..training.backlog import Backlog, GiveUp
from ..training.changes import Changes
from ..training.device_turn import DeviceTurn
from ..training.runner import InstalmentRunner
from ..training.self_checks import RecheckPlan, plan_rechecks, recheck
from .evidence import ClaimEvidence
from .policy import ClaimLimits, WorkerPolicy
from .readiness import funding, registered_jurors, why_no_jury
from .signatures import SignatureCollector
from .unpaid import ClaimRefusal, UnpaidWork


class ClaimStage(Enum):
    """How far the oldest unpaid instalment is. The device is needed only in DUE and DRAWN."""

    IDLE = auto()
    CHECKING = auto()  # The chain is asked for the jurors and the funds.
    DUE = auto()  # The claim is sent as soon as the device is ours.
    SENDING = auto()
    DRAWN = auto()  # The jury is selected, and the states that it needs are not on disk yet.
    WAITING = auto()


@dataclass(frozen=True, slots=True)
class DeviceRequest:
    """Work that a claim asks of the contract's loop, which repeats it until it succeeds."""

    work: Callable[[], Awaitable[None]]
    next_stage: ClaimStage


class ClaimSender:
    """Submits one contract's claims. A decoy's claim `is_audit`: all jurors are asked, and it is never paid."""

    def __init__(
        self,
        records: ContractStore,
        followed: FollowedContract,
        backlog: Backlog,
        unpaid: UnpaidWork,
        runner: InstalmentRunner,
        turn: DeviceTurn,
        policy: WorkerPolicy,
        claim_limits: ClaimLimits,
        changes: Changes,
    ) -> None:
        self.job = followed.contract.job
        self._chain = records.chain
        self._party = records.chain.party
        self._records = records
        self._followed = followed
        self._backlog = backlog
        self._unpaid = unpaid
        self._runner = runner
        self._turn = turn
        self._policy = policy
        self._limits = claim_limits
        self._changes = changes
        self.is_audit = policy.is_audit(records.of(self.job).order)
        self.stage = ClaimStage.IDLE
        self._stage_began_s = trio.current_time()
        self._verification = trio.CancelScope()
        self.request: DeviceRequest | None = None
        self.evidence: ClaimEvidence | None = None  # The evidence that jurors may currently fetch.
        self.opinions: tuple[bytes, ...] = ()  # The jurors' signed opinions on the last failed claim.

    @staticmethod
    def min_units(terms: Terms) -> int:
        """Return the units of the shortest claim that is worth making. A shorter one would not pay its jurors."""
        return break_even_units(terms)

    @property
    def contract(self) -> Contract:
        return self._followed.contract

    @property
    def is_held_up(self) -> bool:
        return self._unpaid.state != "working" or self._chain.is_unreachable

    @property
    def lets_work_run_ahead(self) -> bool:
        """Whether the loop goes on although an instalment is not claimed yet, and may never be paid."""
        return self._limits.computes_while_held_up and self.is_held_up

    @property
    def is_urgent(self) -> bool:
        """Whether jurors need the device, so that neither a pause nor another job may keep it from them."""
        return self.stage is ClaimStage.DRAWN

    @property
    def risks_deposit(self) -> bool:
        """Whether the node would lose real money if it left now."""
        return self.contract.claim is not None and self._limits.guards_deposit

    def resume(self) -> None:
        """Take the device for a claim that was open before a restart, since its judging time is running."""
        if self.contract.claim is not None:
            self._turn.take_out_of_turn()

    def drop_unpaid_outputs(self) -> None:
        """Delete what a closed contract has computed without being paid."""
        self._records.drop_unpaid_outputs(self.contract)

    def is_about_to_ask(self) -> bool:
        """Return whether the loop should keep the device as it is, because a request may come within seconds."""
        is_recent = trio.current_time() - self._stage_began_s < limits.TURN_IDLE_S
        if not self.contract.terms.min_jury or self.request is not None or self.stage is ClaimStage.WAITING:
            return False
        if self._turn.is_paused:
            return is_recent and self.stage is ClaimStage.SENDING
        if self.stage is ClaimStage.IDLE:
            return bool(self._backlog.claims())
        return is_recent or not self._chain.is_unreachable

    async def serve(self, request: DeviceRequest) -> None:
        """Carry out a request. The loop calls this once it has the device."""
        await request.work()
        if request is self.request:
            self._enter(request.next_stage)

    def abandon(self, reason: str) -> None:
        """Give up having a claim verified."""
        raise GiveUp(reason)

    async def may_still_succeed(self) -> bool:
        """Return whether a claim whose states cannot be rebuilt is worth more attempts, to save its deposit."""
        return bool(await self._judging_left_s())

    def plan_rechecks(self, units: int) -> RecheckPlan:
        """Return how many units the worker rechecks itself. An audit has none, since its claim is meant to fail."""
        if self.is_audit:
            return RecheckPlan()
        return plan_rechecks(self.contract.terms, units, self._chain.config, self._chain.slot_s)

    def _enter(self, stage: ClaimStage, request: DeviceRequest | None = None) -> None:
        self.stage = stage
        self._stage_began_s = trio.current_time()
        self.request = request
        self._changes.notify()

    async def run(self) -> None:
        """Return when the whole order is paid. Raise GiveUp or a CyxError if the contract must end before that."""
        while (stored_claim := await self._wait_for_instalment()) is not None:
            try:
                self._enter(ClaimStage.CHECKING)
                self._backlog.drop_superseded()
                await self._have_paid(await self._backlog.with_history(stored_claim))
                self._backlog.drop_superseded()
            except DiskFull as error:
                self._report_wait("no funds", f"the worker is waiting for disk space: {error}")
                await trio.sleep(limits.CLAIM_RETRY_S)
            finally:
                self.evidence = None

    async def _wait_for_instalment(self) -> StoredClaim | None:
        """Return the oldest unpaid claim once there is one, or None if no payment is left."""
        backlog = self._backlog
        if self.contract.claim is not None:
            return backlog.find(self.contract.claim.digest)
        self._enter(ClaimStage.IDLE)
        await self._changes.until(
            lambda: not may_claim(self.contract) or backlog.claims() or backlog.next_to_compute() is None
        )
        contract = self.contract
        if contract.closed:
            return None
        if (paid_claim := backlog.paid_claim()) is not None and backlog.is_last(contract.paid_units, paid_claim):
            return None
        if not (claims := backlog.claims()):
            raise GiveUp(backlog.stop_reason or (paid_claim and paid_claim.claim.ended))
        stored_claim = claims[min(claims)]
        claim = stored_claim.claim
        if claim.charged < backlog.min_units and not backlog.is_last(min(claims), stored_claim):
            price = format_cyx(claim_price(contract.terms, contract.paid_units, claim.charged))
            raise GiveUp(f"{backlog.stop_reason or claim.ended}; {price} CYX of finished work would not pay its jurors")
        return stored_claim

    async def _have_paid(self, stored_claim: StoredClaim) -> None:
        """Get an instalment paid by its jury or by the buyer's signature, whichever comes first."""
        units = self.contract.paid_units + stored_claim.claim.charged
        is_last = self._backlog.is_last(units, stored_claim)
        if not self._unpaid.acceptance(units):
            with self._unpaid.until_accepted(units):
                if self.contract.claim is None:
                    await self._send(stored_claim)
                while self.contract.claim is not None:
                    failure = ""
                    with trio.CancelScope() as self._verification:
                        failure = await self._have_approved(is_last=is_last)
                    if failure or self._unpaid.refusal:
                        await self._repeat(stored_claim, failure)
        if self._unpaid.acceptance(units) and units in self._backlog.claims():
            await self._pay_accepted(self._backlog.claims()[units], units, is_last=is_last)

    # claiming ---------------------------------------------------------------------------------------------------------

    async def _send(self, stored_claim: StoredClaim) -> None:
        """Submit a claim, or repeat the open one, as soon as it can succeed."""
        number = self.contract.claims + 1
        units = stored_claim.claim.charged
        has_jury = bool(self.contract.terms.min_jury)
        delays_s = backoff(limits.CHAIN_BACKOFF_S)

        def is_pending() -> bool:  # An unconfirmed transaction may land at any time.
            is_stored = self._records.of(self.job).find(stored_claim.digest) is not None
            return is_stored and self.contract.claims < number and not self.contract.closed

        if not has_jury:
            self._records.hold(self.job, replace(stored_claim, number=number))
        while is_pending():
            if (stake_instructions := await self._check(number, units, needs_jury=has_jury)) is None:
                continue
            checked_s = trio.current_time()
            if has_jury:
                self._enter(ClaimStage.DUE, DeviceRequest(partial(self._test_replay, stored_claim), ClaimStage.SENDING))
                await self._changes.until(lambda: self.request is None or not is_pending())
            if not is_pending() or trio.current_time() - checked_s > limits.JURY_CHECK_VALID_S:
                continue
            claim = Claim(self.job, number, units, stored_claim.digest)
            if await self._chain.send(self.job, *stake_instructions, claim):
                self._party.counts["claims_sent"] += 1
            if (await self._followed.refresh()).claims < number:
                await trio.sleep(next(delays_s))
                await self._followed.refresh()

    async def _test_replay(self, stored_claim: StoredClaim) -> None:
        """Restore a claim's states before it is sent, if a restart, a fault or another job could prevent that.

        Otherwise they are restored after the draw, since a juror on the same GPU leaves while the model is loaded.
        """
        if stored_claim.claim.root not in self._runner.reproducible_roots or not self._turn.is_exclusive:
            await self._runner.restore(self._backlog.next_to_claim(), stored_claim)

    async def _check(self, number: int, units: int, *, needs_jury: bool) -> list[Instruction] | None:
        """Return the instructions that must precede a claim. If it has to wait, say why, and return None later."""
        free_stake = self._policy.free_stake
        stake_instructions, obstacle = await funding(
            self._chain, self.contract, units, free_stake, self._limits.stake_fix
        )
        state: PaymentState = "no funds" if obstacle else "no jurors"
        if needs_jury and not obstacle:
            obstacle = await why_no_jury(self._chain, self.contract, self._policy.is_live)
        has_landed = self.contract.claims >= number
        if not (has_landed or may_claim(self.contract)):
            raise GiveUp("the buyer gave notice")
        if has_landed or not obstacle:
            self._unpaid.set_state("working")
            return stake_instructions
        if self.stage is ClaimStage.WAITING:
            self._turn.is_handing_over = False  # Hours later, the claim must not disturb the owner.
        self._report_wait(state, obstacle)
        await trio.sleep(limits.CLAIM_RETRY_S)
        return None

    def _report_wait(self, state: PaymentState, obstacle: str) -> None:
        if self.stage is not ClaimStage.WAITING:
            self._enter(ClaimStage.WAITING)
        if self._unpaid.set_state(state, f"the worker waits to claim: {obstacle}"):
            self._chain.reached(self.job, "waiting to claim", obstacle)

    async def _pay_accepted(self, stored_claim: StoredClaim, units: int, *, is_last: bool) -> None:
        """Get an instalment paid by the buyer's signature for `units`, which needs neither jurors nor the device.

        The signature alone would record no result, so the same transaction makes the claim unless that is open.
        """
        self.evidence = None
        self.opinions = ()
        self._enter(ClaimStage.WAITING)
        self._unpaid.set_state("working")
        signature = self._unpaid.acceptance(units)
        digest = stored_claim.digest
        charged = stored_claim.claim.charged
        if stored_claim.approvals:  # The jurors were faster, and their approvals may be on their way to the chain.
            return await self._submit(stored_claim.approvals, is_last=is_last)
        delays_s = backoff(limits.CHAIN_BACKOFF_S)
        while (contract := await self._followed.refresh()).result != digest and not contract.closed:
            needs_claim = contract.claim is None
            number = contract.claims + 1 if needs_claim else contract.claims
            instructions: list[Instruction] = [Accept(self.job, units, signature)]
            if is_last:
                instructions.append(Close(self.job))
            if needs_claim:
                if (stake_instructions := await self._check(number, charged, needs_jury=False)) is None:
                    continue
                instructions = [*stake_instructions, Claim(self.job, number, charged, digest), *instructions]
            self._records.hold(self.job, replace(stored_claim, number=number, acceptance=signature))
            is_confirmed = await self._chain.send(self.job, *instructions)
            if is_confirmed and needs_claim:
                self._party.counts["claims_sent"] += 1
            if (await self._followed.refresh()).result != digest:
                await trio.sleep(next(delays_s))

    # the open claim ---------------------------------------------------------------------------------------------------

    async def _have_approved(self, *, is_last: bool) -> str:
        """Take the open claim through jury selection, verification and payment. Return why it failed, if it did."""
        if (refusal := self._unpaid.refusal) is not None and refusal.closes_at_ms:  # from before a restart
            return refusal.reason
        self._enter(ClaimStage.SENDING)
        if not await self._seat():
            self.abandon("no jury could be seated in time")
            return ""
        contract = self.contract
        claim = contract.claim
        assert claim is not None
        stored_claim = self._backlog.find(claim.digest)
        needed = approvals_needed(len(claim.jury), contract.terms.quorum)
        if stored_claim.number == claim.number and len(stored_claim.approvals) >= needed:  # collected before a restart
            await self._submit(stored_claim.approvals[:needed], is_last=is_last)
            return ""
        instalment = self._backlog.next_to_claim()
        evidence = ClaimEvidence(self._records, self._runner, instalment, stored_claim, claim, self._changes)
        self.evidence = evidence if evidence.was_shown else None
        if evidence.is_saved:
            self._enter(ClaimStage.WAITING)
        else:
            self._enter(ClaimStage.DRAWN, DeviceRequest(partial(self._show, evidence), ClaimStage.WAITING))
            await self._changes.until(lambda: self.request is None or (self.evidence and evidence.is_available()))
        if self.evidence is None:
            return "the worker's own recheck failed"
        collector = SignatureCollector(
            self._chain,
            contract,
            stored_claim,
            evidence.probes,
            self._on_jury_change,
            self._limits.jury_times,
            asks_all=self.is_audit,
        )
        approvals = await collector.collect(self._is_judging_over, evidence.is_available)
        self.opinions = () if approvals else collector.envelopes
        if approvals:
            await self._submit(approvals, is_last=is_last)
            return ""
        if self.is_audit:
            raise GiveUp(collector.failure)
        is_nobody_absent = not collector.absent and len(collector.opinions) == len(claim.jury)
        if is_nobody_absent and collector.undecided <= await registered_jurors(self._chain, contract):
            self._note_refusal(collector.failure, collector.envelopes)  # The order would crash a new jury too.
        return collector.failure

    async def _show(self, evidence: ClaimEvidence) -> None:
        """Recheck the drawn steps, and serve the jury from the session until their states are on disk."""
        await self._runner.restore(self._backlog.next_to_claim(), evidence.stored_claim)
        if self.evidence is None:
            count = self.plan_rechecks(evidence.stored_claim.claim.charged).after_draw
            try:
                await recheck(self._runner, evidence.drawn[:count])
            except GiveUp as error:
                return self._note_refusal(str(error), ())
        self.evidence = evidence
        self._changes.notify()
        await evidence.compute_probes()

        async def serve_for(delay_s: float) -> None:
            with trio.move_on_after(delay_s):
                await self._changes.until(lambda: self._turn.pause_reason or not evidence.is_available())

        # Fast jurors need no copies, and making them would take CPU time from a juror on the same machine.
        if not evidence.is_saved and self._backlog.next_to_compute() is None:
            for _ in range(DRAWN_SAVED_DELAYS_MAX):
                await serve_for(DRAWN_SAVED_AFTER_S)
                if self._turn.is_wanted or evidence.needs_copies:
                    break
        while not evidence.is_saved:
            try:
                await evidence.save()
            except DiskFull:  # The session stays, since the payment is what frees the disk.
                if self._turn.pause_reason:
                    raise
                await serve_for(limits.CLAIM_RETRY_S)

    async def _repeat(self, stored_claim: StoredClaim, failure: str) -> None:
        """Ask for a new jury in place of absent jurors. Raise GiveUp after a refusal, or at the limit of repeats."""
        self.evidence = None
        self._enter(ClaimStage.WAITING)
        if (refusal := self._unpaid.refusal) is not None:
            await self._keep_open(refusal)
            raise GiveUp(refusal.reason)
        paid_claim = self._backlog.paid_claim()
        repeats = self.contract.claims - (0 if paid_claim is None else paid_claim.number) - 1
        if repeats >= self._limits.repeats_max or not may_claim(self.contract):
            raise GiveUp(failure)
        self._chain.warn(self.job, f"repeating the claim for a new jury: {failure}")
        await self._send(stored_claim)

    async def _keep_open(self, refusal: ClaimRefusal) -> None:
        """Make a refusal final, and give the buyer time to accept the claim unless it gives notice."""
        clock = self._party.wire.clock
        if not refusal.closes_at_ms:
            self._policy.cooldown.begin(self.contract.requester)
            refusal = replace(refusal, closes_at_ms=clock.unix_ms() + 1_000 * self._limits.refused_open_s)
            self._unpaid.set_refusal(refusal)
        self.opinions = refusal.opinions
        log.warning("claim refused", job=base58(self.job), peer=base58(self.contract.requester), cause=refusal.reason)
        while clock.unix_ms() < refusal.closes_at_ms and not (self.contract.notice_slot or self.contract.closed):
            if self._unpaid.set_state("refused", refusal.reason, refusal.opinions):
                self._chain.reached(self.job, "claim refused", refusal.reason)
            with self._changes.interrupting():
                await trio.sleep(limits.CONTRACT_READ_S[1])  # Timers stand still while the machine is suspended.

    def _on_jury_change(self, collector: SignatureCollector) -> None:
        if self.is_audit:
            return
        if collector.refusers:
            self._note_refusal(collector.failure, collector.envelopes)
        if not collector.lacks_jurors:
            self._unpaid.set_state("working")
            return
        missing = f"no verdict from {', '.join(base58(juror)[:8] for juror in sorted(collector.undecided))}"
        if self._unpaid.set_state("no jurors", f"the claim waits for its jurors: {missing}"):
            self._chain.reached(self.job, "waiting for jurors", missing)

    def _note_refusal(self, reason: str, opinions: tuple[bytes, ...]) -> None:
        device = shortened(device_text(main_slot(self._runner.slots() or self._runner.compute.slots)))
        if (claim := self.contract.claim) is not None:
            reason = shortened(f"{reason}; worker's device: {device}")
            self._unpaid.set_refusal(ClaimRefusal(claim.digest, reason, device, opinions))

    async def _judging_left_s(self) -> float:
        slot = await self._chain.slot(self.job)
        claim = self.contract.claim
        deadline_slot = 0 if claim is None else claim.slot + self.contract.terms.judging_slots
        return max(0, deadline_slot - slot) * self._chain.slot_s

    async def _seat(self) -> bool:
        """Have the chain select a jury for the open claim, and return whether it has one."""
        for delay_s in backoff((limits.CHAIN_BACKOFF_S[0], limits.CLAIM_RETRY_S)):
            if (claim := self.contract.claim) is None or claim.jury:
                break
            await self._chain.wait_for_slot(self.job, claim.slot + 1)
            could_seat = can_seat(claim, await self._chain.slot(self.job))
            if (await self._followed.refresh()).claim != claim:  # A private chain selects the jury by itself.
                continue
            if could_seat:
                await self._chain.send(self.job, Seat(self.job))
            if (await self._followed.refresh()).claim == claim:
                if not could_seat:
                    return False
                await trio.sleep(delay_s)
        return self.contract.claim is not None

    async def _is_judging_over(self) -> bool:
        """Return whether to stop waiting for absent jurors.

        Waiting is free but repeating a claim is not, so the wait continues past the verification period until a new
        jury is likely to succeed.
        """
        if self._turn.is_paused or (self.evidence is not None and not self.evidence.is_available()):
            return False
        return (
            not await self._judging_left_s()
            and may_claim(self.contract)
            and not await why_no_jury(self._chain, self.contract, self._policy.is_live)
        )

    async def _submit(self, approvals: tuple[Approval, ...], *, is_last: bool) -> None:
        """Submit the approvals, after storing them for the history that the next claim needs."""
        if (claim := self.contract.claim) is None:
            return
        self._enter(ClaimStage.WAITING)
        try:
            stored_claim = self._backlog.find(claim.digest)
            self._records.hold(self.job, replace(stored_claim, number=claim.number, approvals=approvals))
        except LocalError as error:  # The buyer gets them from the signers.
            if not (is_last or self._limits.guards_deposit):
                raise
            self._chain.warn(self.job, f"closing after this claim: {error}")
            is_last = True
        judge = Judge(self.job, tuple((NodeId(approval.juror), approval.signature) for approval in approvals))
        instructions: list[Instruction] = [judge, Close(self.job)] if is_last else [judge]
        await self._followed.commit(*instructions, done=lambda contract: contract.claim is None)
