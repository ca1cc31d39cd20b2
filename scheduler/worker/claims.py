"""Gets a computed instalment paid: rechecks it, submits the claim, has a jury selected, and submits the approvals."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence

import trio
from msgspec.structs import replace

from ...protocol.contract.accounts import Contract
from ...protocol.contract.draw import approvals_needed, can_seat
from ...protocol.contract.instructions import Claim, Close, Instruction, Judge, Seat
from ...protocol.contract.money import may_claim
from ...protocol.errors import ExecutionFailed, LocalError
from ...protocol.limits import deal as limits
from ...protocol.messages.deal import Approval
from ...protocol.units import JobId, NodeId
from ..contract.instalments import ClaimedOrder
from ..contract.instalments import is_last as is_last_claim
from ..contract.records import ContractStore, StoredClaim
from ..contract.stake import FreeStake
from ..contract.watcher import FollowedContract, backoff
from ..wire.supervision import plain_nursery
from .evidence import ClaimEvidence
from .jurors import IsLive
from .progress import ProgressReporter
from .readiness import funding, why_no_jury
from .runner import Instalment, InstalmentRunner
from .self_checks import RecheckPlan, plan_rechecks
from .signatures import SignatureCollector

WorkAhead = Callable[[ClaimEvidence, Instalment, StoredClaim, trio.CancelScope], Awaitable[None]]
"""A task that runs while a claim is being verified. Its cancel scope is cancelled once the claim is paid."""


class GiveUp(Exception):
    """The worker must close the contract early. The message gives the reason."""


class ClaimSender:
    """Submits one contract's claims, one at a time. An `audit` queries all jurors and submits no approvals."""

    def __init__(
        self,
        records: ContractStore,
        runner: InstalmentRunner,
        followed: FollowedContract,
        progress: ProgressReporter,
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
        self._progress = progress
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

    async def recheck(self, instalment: Instalment, stored_claim: StoredClaim, units: Sequence[int]) -> None:
        """Recompute `units` with different kernels, and raise GiveUp if the results disagree.

        Jurors would reject such work, which would cost the deposit and give them the result for free.
        """
        if not units and self._runner.has_states_of(stored_claim.claim):
            return
        if reason := await self._runner.ask(instalment, stored_claim.claim, lambda session: session.recheck(units)):
            raise GiveUp(f"jurors could not approve the work: {reason}")

    async def send(self, instalment: Instalment, stored_claim: StoredClaim) -> None:
        """Submit a claim as soon as it can succeed, replacing any open claim."""
        chain = self._chain
        number = self.contract.claims + 1
        units = stored_claim.claim.charged
        reported_obstacle = ""
        self.evidence = None
        if not self.contract.terms.min_jury:
            self._records.hold(self.job, replace(stored_claim, number=number))
        for delay_s in backoff(limits.CHAIN_BACKOFF_S):
            if self.contract.claims >= number or self.contract.closed:
                break
            stake_instructions, obstacle = await funding(chain, self.contract, units, self._free_stake)
            obstacle = obstacle or await why_no_jury(chain, self.contract, self._is_live)
            if not may_claim(self.contract):
                raise GiveUp("the buyer gave notice")
            if obstacle and obstacle == reported_obstacle:  # The wait may last hours, so free the device.
                await self._runner.close()
            elif obstacle:
                reported_obstacle = obstacle
                chain.reached(self.job, "waiting to claim", obstacle)
                await self._progress.explain(f"the worker waits to claim: {obstacle}", ())
            if obstacle or self.suspended:
                await trio.sleep(limits.CLAIM_RETRY_S)
                continue
            if not self._runner.has_states_of(stored_claim.claim):  # The jury will ask for these states.
                await self.recheck(instalment, stored_claim, ())
                continue
            chain.party.counts["claims_sent"] += await chain.send(
                self.job, *stake_instructions, Claim(self.job, number, units, stored_claim.digest)
            )
            if (await self._followed.refresh()).claims < number:
                await trio.sleep(delay_s)
                await self._followed.refresh()

    async def have_approved(self, instalment: Instalment, work_ahead: WorkAhead) -> str:
        """Take the open claim through jury selection, verification and payment, while `work_ahead` runs.

        Returns the reason for a failure, or an empty string on success.
        """
        if not await self._seat():
            return "no jury could be seated in time"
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
            await self._recheck_drawn(
                instalment, stored_claim, evidence.drawn[: self.recheck_plan(stored_claim).after_draw]
            )
        self.evidence = evidence
        collector = SignatureCollector(self._chain, contract, stored_claim, evidence.probes, asks_all=self._audit)
        async with plain_nursery() as nursery:
            until_paid = trio.CancelScope()
            nursery.start_soon(work_ahead, evidence, instalment, stored_claim, until_paid)
            if approvals := await collector.collect(self._is_judging_over, lambda: not evidence.is_lost):
                await self._submit(approvals, is_last=is_last)
                until_paid.cancel()
            if not approvals or is_last:
                nursery.cancel_scope.cancel()
        self.opinions = () if approvals else tuple(opinion.raw for opinion in collector.opinions.values())
        return "" if approvals else collector.failure

    async def _recheck_drawn(self, instalment: Instalment, stored_claim: StoredClaim, units: Sequence[int]) -> None:
        """Recheck the sampled units, retrying until the verification period ends.

        Closing the contract would forfeit the deposit, so the device gets that long to recover, and the operator to
        restart the node on the claim's hardware.
        """
        for delay_s in backoff(limits.JUROR_BACKOFF_S):
            try:
                return await self.recheck(instalment, stored_claim, units)
            except (ExecutionFailed, LocalError) as error:
                if not (remaining_s := await self._judging_left_s()):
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
            if could_seat:
                await self._chain.send(self.job, Seat(self.job))
            if (await self._followed.refresh()).claim == claim:
                if not could_seat:
                    return False
                await trio.sleep(delay_s)
        return self.contract.claim is not None

    async def _is_judging_over(self) -> bool:
        """Return whether to stop waiting for absent jurors.

        Waiting is free but replacing a claim is not, so the wait continues past the verification period until a new
        jury is likely to succeed.
        """
        if self.suspended or await self._judging_left_s() or not may_claim(self.contract):
            return False
        return not await why_no_jury(self._chain, self.contract, self._is_live)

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
