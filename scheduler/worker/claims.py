"""Gets a computed instalment paid: rechecks it, submits the claim, has a jury selected, and submits the approvals."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from functools import partial

import trio
from msgspec.structs import replace

from ...protocol.causes import shortened
from ...protocol.contract.accounts import Contract
from ...protocol.contract.draw import approvals_needed, can_seat
from ...protocol.contract.instructions import Accept, Claim, Close, Instruction, Judge, Seat
from ...protocol.contract.money import may_claim
from ...protocol.errors import ExecutionFailed, LocalError
from ...protocol.limits import deal as limits
from ...protocol.messages.deal import Approval, PaymentState
from ...protocol.slots import device_text, main_slot
from ...protocol.units import JobId, NodeId, base58
from ..contract.instalments import ClaimedOrder
from ..contract.instalments import is_last as is_last_claim
from ..contract.records import ContractStore, StoredClaim
from ..contract.stake import FreeStake
from ..contract.watcher import FollowedContract, backoff, log
from ..wire.protocols import SUMMONS, SUMMONS_AFTER_ACCEPTANCE
from ..wire.supervision import plain_nursery
from .device_turn import GiveUp
from .evidence import ClaimEvidence
from .jurors import IsLive
from .policy import WorkerPolicy
from .readiness import funding, registered_jurors, why_no_jury
from .runner import Instalment, InstalmentRunner
from .self_checks import RecheckPlan, plan_rechecks
from .signatures import SignatureCollector
from .unpaid import ClaimRefusal, UnpaidWork

WorkAhead = Callable[[ClaimEvidence, Instalment, StoredClaim], Awaitable[None]]
"""A task that runs while a claim is being verified."""
OUTDATED_JURORS = (
    "mismatch of releases: jurors that run 0.4.0 cannot verify the steps after an accepted instalment "
    "(fix: ask their owners to update cyxnode)"
)


class ClaimRefused(GiveUp):
    """The open claim is refused, so only the buyer's signature can pay it before `closes_at_ms`."""

    def __init__(self, refusal: ClaimRefusal) -> None:
        super().__init__(refusal.reason)
        self.closes_at_ms = refusal.closes_at_ms


class ClaimSender:
    """Submits one contract's claims, one at a time. An `audit` queries all jurors and submits no approvals."""

    def __init__(
        self,
        records: ContractStore,
        runner: InstalmentRunner,
        followed: FollowedContract,
        unpaid: UnpaidWork,
        policy: WorkerPolicy,
        order: ClaimedOrder,
        is_live: IsLive,
        free_stake: FreeStake,
        *,
        audit: bool,
    ) -> None:
        self._chain = records.chain
        self._records = records
        self._runner = runner
        self._followed = followed
        self._unpaid = unpaid
        self._policy = policy
        self._order = order
        self._is_live = is_live
        self._free_stake = free_stake
        self._audit = audit
        self.evidence: ClaimEvidence | None = None  # The evidence that jurors may currently fetch.
        self.suspended = False  # Set during shutdown, to prevent further claims.
        self.opinions: tuple[bytes, ...] = ()  # The jurors' signed opinions on the last failed claim.

    @property
    def contract(self) -> Contract:
        """The contract's state at the latest read."""
        return self._followed.contract

    @property
    def job(self) -> JobId:
        return self.contract.job

    def find_claim(self, digest: bytes) -> StoredClaim:
        if (stored_claim := self._records.of(self.job).find(digest)) is None:
            raise GiveUp("this node has no record of its own claim")
        return stored_claim

    def recheck_plan(self, stored_claim: StoredClaim) -> RecheckPlan:
        """Return how many units the worker rechecks itself. An audit has none, since its claim is meant to fail."""
        if self._audit:
            return RecheckPlan()
        return plan_rechecks(self.contract.terms, stored_claim.claim.charged, self._chain.config, self._chain.slot_s)

    def _can_show(self, stored_claim: StoredClaim) -> bool:
        """Return whether a claim's states are in a session that may be used now."""
        return self._runner.has_states_of(stored_claim.claim) and not self._runner.turn.is_paused

    async def recheck(self, instalment: Instalment, stored_claim: StoredClaim, units: Sequence[int]) -> None:
        """Recompute `units` with different kernels, and raise GiveUp if the results disagree.

        Jurors would reject such work, which would cost the deposit and give them the result for free.
        """
        if not units and self._can_show(stored_claim):
            return
        if reason := await self._runner.ask(instalment, stored_claim.claim, lambda session: session.recheck(units)):
            raise GiveUp(f"jurors could not approve the work: {reason}")

    async def send(
        self, instalment: Instalment, stored_claim: StoredClaim, while_waiting: Callable[[], Awaitable[None]]
    ) -> None:
        """Submit a claim, or repeat the open one, as soon as it can succeed. `while_waiting` may use the device."""
        chain = self._chain
        number = self.contract.claims + 1
        units = stored_claim.claim.charged
        self.evidence = None
        if not self.contract.terms.min_jury:
            self._records.hold(self.job, replace(stored_claim, number=number))
        for delay_s in backoff(limits.CHAIN_BACKOFF_S):
            if self.contract.claims >= number or self.contract.closed:
                break
            self._runner.turn.set_serves_jury(False)
            if (stake_instructions := await self._prepare(number, units)) is None:
                await self._wait_until_ready(number, units, while_waiting)
                continue
            if not self._can_show(stored_claim):  # The jury will ask for these states.
                await self.recheck(instalment, stored_claim, ())
                continue
            self._runner.turn.set_serves_jury(bool(self.contract.terms.min_jury))
            chain.party.counts["claims_sent"] += await chain.send(
                self.job, *stake_instructions, Claim(self.job, number, units, stored_claim.digest)
            )
            if (await self._followed.refresh()).claims < number:
                await trio.sleep(delay_s)
                await self._followed.refresh()

    async def _prepare(self, number: int, units: int, *, needs_jury: bool = True) -> list[Instruction] | None:
        """Return the instructions that must precede a claim, or report why it has to wait and return None."""
        stake_instructions, obstacle = await funding(self._chain, self.contract, units, self._free_stake)
        state: PaymentState = "no funds" if obstacle else "no jurors"
        if needs_jury and not obstacle:
            obstacle = await self._why_no_jury()
        has_landed = self.contract.claims >= number  # An unconfirmed transaction may land at any time.
        if not (has_landed or may_claim(self.contract)):
            raise GiveUp("the buyer gave notice")
        if has_landed or not obstacle:
            self._unpaid.set_state("working")
            return None if self.suspended and not has_landed else stake_instructions
        if self._unpaid.set_state(state, f"the worker waits to claim: {obstacle}"):
            self._chain.reached(self.job, "waiting to claim", obstacle)
        return None

    async def _wait_until_ready(self, number: int, units: int, while_waiting: Callable[[], Awaitable[None]]) -> None:
        """Wait until a claim can be made. That may take hours, so its session is closed after the first retry."""
        await trio.sleep(limits.CLAIM_RETRY_S)
        if await self._prepare(number, units) is not None:
            return
        self._runner.turn.is_handing_over = False  # Hours later, the claim must not disturb the owner.
        await self._runner.close()
        async with plain_nursery() as nursery:
            nursery.start_soon(while_waiting)
            while True:
                await trio.sleep(limits.CLAIM_RETRY_S)
                if await self._prepare(number, units) is not None:
                    break
            nursery.cancel_scope.cancel()

    async def _why_no_jury(self) -> str:
        def can_verify(node: NodeId, disk_mb: int) -> bool:
            return self._is_live(node, disk_mb) and not self._policy.is_outdated(node)

        if obstacle := await why_no_jury(self._chain, self.contract, self._is_live):
            return obstacle
        if self._unpaid.follows_acceptance and await why_no_jury(self._chain, self.contract, can_verify):
            return OUTDATED_JURORS
        return ""

    async def pay_accepted(self, instalment: Instalment, digest: bytes, signature: bytes) -> None:
        """Get an instalment paid by the buyer's signature, which needs neither jurors nor the device.

        The signature alone would record no result, so the same transaction makes the claim unless that is open.
        """
        self.evidence = None
        self.opinions = ()
        self._unpaid.set_state("working")
        stored_claim = self.find_claim(digest)
        units = stored_claim.claim.charged
        is_last = is_last_claim(self._order, instalment.done, stored_claim.claim)
        if stored_claim.approvals:  # The jurors were faster, and their approvals may be on their way to the chain.
            return await self._submit(stored_claim.approvals, is_last=is_last)
        for delay_s in backoff(limits.CHAIN_BACKOFF_S):
            contract = await self._followed.refresh()
            if contract.closed or contract.result == digest:
                return
            number = contract.claims + (contract.claim is None)
            instructions: list[Instruction] = [Accept(self.job, instalment.done + units, signature)]
            if contract.claim is None:
                if (stake_instructions := await self._prepare(number, units, needs_jury=False)) is None:
                    await trio.sleep(limits.CLAIM_RETRY_S)
                    continue
                instructions = [*stake_instructions, Claim(self.job, number, units, digest), *instructions]
            self._records.hold(self.job, replace(stored_claim, number=number, acceptance=signature))
            is_confirmed = await self._chain.send(self.job, *instructions, *([Close(self.job)] if is_last else []))
            self._chain.party.counts["claims_sent"] += is_confirmed and contract.claim is None
            if (await self._followed.refresh()).result == digest:
                return
            await trio.sleep(delay_s)

    async def have_approved(self, instalment: Instalment, work_ahead: WorkAhead) -> str:
        """Take the open claim through jury selection, verification and payment, while `work_ahead` runs.

        Returns an empty string on success, or else why the claim needs a new jury. Raises ClaimRefused, or GiveUp if
        the claim fails for another reason.
        """
        if (refusal := self._unpaid.refusal) is not None and refusal.closes_at_ms:  # from before a restart
            raise self._refused(refusal)
        if not await self._seat():
            raise GiveUp("no jury could be seated in time")
        contract = self.contract
        claim = self.contract.claim
        assert claim is not None
        stored_claim = self.find_claim(claim.digest)
        is_last = is_last_claim(self._order, instalment.done, stored_claim.claim)
        needed = approvals_needed(len(claim.jury), contract.terms.quorum)
        if stored_claim.number == claim.number and len(stored_claim.approvals) >= needed:  # collected before a restart
            await self._submit(stored_claim.approvals[:needed], is_last=is_last)
            return ""
        evidence = ClaimEvidence(self._records, self._runner, instalment, stored_claim, claim)
        if not evidence.was_shown:
            try:
                await self._recheck_drawn(
                    instalment, stored_claim, evidence.drawn[: self.recheck_plan(stored_claim).after_draw]
                )
            except GiveUp as error:
                raise self._refused(self._refusal(claim.digest, str(error), ())) from None
        self.evidence = evidence
        collector = SignatureCollector(
            self._chain,
            contract,
            stored_claim,
            evidence.probes,
            partial(self._on_jury_change, claim.digest),
            asks_all=self._audit,
            protocol=SUMMONS_AFTER_ACCEPTANCE if self._unpaid.follows_acceptance else SUMMONS,
            postponed_max_s=limits.POSTPONED_MAX_S if self._policy.members.has_list else 0.0,
        )
        async with plain_nursery() as nursery:
            nursery.start_soon(work_ahead, evidence, instalment, stored_claim)
            if approvals := await collector.collect(self._is_judging_over, lambda: not evidence.is_lost):
                await self._submit(approvals, is_last=is_last)
            if not approvals or is_last:
                nursery.cancel_scope.cancel()
        self.opinions = () if approvals else collector.envelopes
        if approvals:
            return ""
        if (refusal := self._unpaid.refusal) is not None:
            raise self._refused(refusal)
        if self._audit or evidence.is_lost:
            raise GiveUp(collector.failure)
        is_nobody_absent = not collector.absent and len(collector.opinions) == len(claim.jury)
        if is_nobody_absent and collector.undecided <= await registered_jurors(self._chain, contract):
            # An order that crashes these jurors would do the same to a new jury.
            raise self._refused(self._refusal(claim.digest, collector.failure, collector.envelopes))
        return collector.failure

    def _on_jury_change(self, digest: bytes, collector: SignatureCollector) -> None:
        if self._audit:
            return
        if collector.refusers:
            self._unpaid.set_refusal(self._refusal(digest, collector.failure, collector.envelopes))
        if not collector.lacks_jurors:
            self._unpaid.set_state("working")
            return
        missing = f"no verdict from {', '.join(base58(juror)[:8] for juror in sorted(collector.undecided))}"
        if self._unpaid.set_state("no jurors", f"the claim waits for its jurors: {missing}"):
            self._chain.reached(self.job, "waiting for jurors", missing)

    def _refusal(self, digest: bytes, reason: str, opinions: tuple[bytes, ...]) -> ClaimRefusal:
        device = shortened(device_text(main_slot(self._runner.slots() or self._runner.compute.slots)))
        return ClaimRefusal(digest, shortened(f"{reason}; worker's device: {device}"), device, opinions)

    def _refused(self, refusal: ClaimRefusal) -> ClaimRefused:
        """Make the open claim's refusal final, report it, and return the exception to raise."""
        if not refusal.closes_at_ms:
            self._policy.cooldown.begin(self.contract.requester)
            now_ms = self._chain.party.wire.clock.unix_ms()
            refusal = replace(refusal, closes_at_ms=now_ms + 1_000 * self._policy.refused_open_s)
            self._unpaid.set_refusal(refusal)
        self.evidence = None
        self.opinions = refusal.opinions
        log.warning("claim refused", job=base58(self.job), peer=base58(self.contract.requester), cause=refusal.reason)
        return ClaimRefused(refusal)

    async def _recheck_drawn(self, instalment: Instalment, stored_claim: StoredClaim, units: Sequence[int]) -> None:
        """Recheck the sampled units, retrying until the verification period ends.

        Closing the contract would forfeit the deposit, so the device gets that long to recover, and the operator to
        restart the node on the claim's hardware.
        """
        for delay_s in backoff(limits.JUROR_BACKOFF_S):
            try:
                return await self.recheck(instalment, stored_claim, units)
            except (ExecutionFailed, LocalError) as error:
                remaining_s = await self._judging_left_s()
                if self._runner.turn.pause_reason:  # The owner's programs may have taken the device's memory.
                    remaining_s = delay_s
                if not remaining_s:
                    raise
                self._chain.warn(self.job, f"the open claim cannot be shown: {error}")
                await trio.sleep(remaining_s if isinstance(error, LocalError) else min(delay_s, remaining_s))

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
        if self._runner.turn.is_paused:
            return False
        if self.suspended or await self._judging_left_s() or not may_claim(self.contract):
            return False
        return not await self._why_no_jury()

    async def _submit(self, approvals: tuple[Approval, ...], *, is_last: bool) -> None:
        """Submit the approvals, after storing them for the history that the next claim needs."""
        if (claim := self.contract.claim) is None:
            return
        try:
            self._records.hold(
                self.job, replace(self.find_claim(claim.digest), number=claim.number, approvals=approvals)
            )
        except LocalError as error:  # the buyer gets them from the signers
            self._chain.warn(self.job, f"closing after this claim: {error}")
            is_last = True
        judge: list[Instruction] = [
            Judge(self.job, tuple((NodeId(approval.juror), approval.signature) for approval in approvals))
        ]
        await self._followed.commit(
            *judge, *([Close(self.job)] if is_last else []), done=lambda contract: contract.claim is None
        )
        self.evidence = None
