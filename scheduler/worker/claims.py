"""Takes a computed instalment to its payment: rechecks it, claims it, seats its jury, and submits the approvals."""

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
from ..contract.records import ContractStore, HeldClaim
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

WorkAhead = Callable[[ClaimEvidence, Instalment, HeldClaim, trio.CancelScope], Awaitable[None]]
"""Runs while a claim is judged. The scope is cancelled once that claim is paid."""


class GiveUp(Exception):
    """Why the worker closes the contract before its end."""


class ClaimSender:
    """The claims of one contract, one at a time. An `audit` hears all jurors, and submits no approvals."""

    def __init__(
        self, records: ContractStore, runner: InstalmentRunner, followed: FollowedContract, progress: ProgressReporter,
        order: ClaimedOrder, is_live: IsLive, free_stake: FreeStake, *, audit: bool,
    ) -> None:  # fmt: skip
        self._chain = records.chain
        self._records = records
        self._runner = runner
        self._followed = followed
        self._progress = progress
        self._order = order
        self._is_live = is_live
        self._free_stake = free_stake
        self._audit = audit
        self.evidence: ClaimEvidence | None = None  # of the claim that jurors may look at
        self.suspended = False  # the node shuts down: no further claim is made
        self.opinions: tuple[bytes, ...] = ()  # of the last claim that failed

    @property
    def contract(self) -> Contract:
        """As it was last read."""
        return self._followed.contract

    @property
    def job(self) -> JobId:
        return self.contract.job

    def held(self, digest: bytes) -> HeldClaim:
        if (held := self._records.of(self.job).find(digest)) is None:
            raise GiveUp("this node has no record of its own claim")
        return held

    def recheck_plan(self, held: HeldClaim) -> RecheckPlan:
        """How many units of this claim the worker verifies itself. An audit's claim is meant to be refused."""
        if self._audit:
            return RecheckPlan()
        return plan_rechecks(self.contract.terms, held.claim.charged, self._chain.config, self._chain.slot_s)

    async def recheck(self, instalment: Instalment, held: HeldClaim, units: Sequence[int]) -> None:
        """A step that our own other kernels dispute would cost the deposit, and give jurors the result for nothing."""
        if not units and self._runner.has_states_of(held.claim):
            return
        if reason := await self._runner.ask(instalment, held.claim, lambda session: session.recheck(units)):
            raise GiveUp(f"jurors could not approve the work: {reason}")

    async def send(self, instalment: Instalment, held: HeldClaim) -> None:
        """Send a claim as soon as it can succeed. It replaces any open one."""
        chain = self._chain
        number = self.contract.claims + 1
        units = held.claim.charged
        told = ""
        self.evidence = None
        if not self.contract.terms.min_jury:
            self._records.hold(self.job, replace(held, number=number))
        for pause_s in backoff(limits.CHAIN_AGAIN_S):
            if self.contract.claims >= number or self.contract.closed:
                break
            before, obstacle = await funding(chain, self.contract, units, self._free_stake)
            obstacle = obstacle or await why_no_jury(chain, self.contract, self._is_live)
            if not may_claim(self.contract):
                raise GiveUp("the buyer gave notice")
            if obstacle and obstacle == told:  # it may last for hours
                await self._runner.close()
            elif obstacle:
                chain.reached(self.job, "waiting to claim", told := obstacle)
                await self._progress.explain(f"the worker waits to claim: {obstacle}", ())
            if obstacle or self.suspended:
                await trio.sleep(limits.CLAIM_AGAIN_S)
                continue
            if not self._runner.has_states_of(held.claim):  # the draw will need them
                await self.recheck(instalment, held, ())
                continue
            chain.party.counts["claims_sent"] += await chain.send(
                self.job, *before, Claim(self.job, number, units, held.digest)
            )
            if (await self._followed.refresh()).claims < number:
                await trio.sleep(pause_s)
                await self._followed.refresh()

    async def have_approved(self, instalment: Instalment, work_ahead: WorkAhead) -> str:
        """Have the open claim seated, judged and paid, and `work_ahead` meanwhile. Returns why it has
        failed, if it has."""
        if not await self._seat():
            return "no jury could be seated in time"
        contract = self.contract
        claim = self.contract.claim
        assert claim is not None
        held = self.held(claim.digest)
        is_last = is_last_claim(self._order, instalment.done, held.claim)
        needed = approvals_needed(len(claim.jury), contract.terms.quorum)
        if held.number == claim.number and len(held.approvals) >= needed:  # collected before a restart
            await self._submit(held.approvals[:needed], is_last=is_last)
            return ""
        evidence = ClaimEvidence(self._records, self._runner, instalment, held, claim)
        if not evidence.was_shown:
            await self._recheck_drawn(instalment, held, evidence.drawn[: self.recheck_plan(held).after_draw])
        self.evidence = evidence
        collector = SignatureCollector(self._chain, contract, held, evidence.probes, asks_all=self._audit)
        async with plain_nursery() as nursery:
            nursery.start_soon(work_ahead, evidence, instalment, held, unpaid := trio.CancelScope())
            if approvals := await collector.collect(self._is_judging_over, lambda: not evidence.is_lost):
                await self._submit(approvals, is_last=is_last)
                unpaid.cancel()
            if not approvals or is_last:
                nursery.cancel_scope.cancel()
        self.opinions = () if approvals else tuple(one.raw for one in collector.opinions.values())
        return "" if approvals else collector.failure

    async def _recheck_drawn(self, instalment: Instalment, held: HeldClaim, drawn: Sequence[int]) -> None:
        """Closing would lose the deposit. So a device has the judging time to recover, and so has an operator to
        restart the node on the claim's hardware."""
        for pause_s in backoff(limits.JUROR_AGAIN_S):
            try:
                return await self.recheck(instalment, held, drawn)
            except (ExecutionFailed, LocalError) as error:
                if not (left_s := await self._judging_left_s()):
                    raise
                self._chain.trouble(self.job, f"the open claim cannot be shown: {error}")
                await trio.sleep(left_s if isinstance(error, LocalError) else min(pause_s, left_s))

    async def _judging_left_s(self) -> float:
        slot = await self._chain.slot(self.job)
        claim = self.contract.claim
        ends = 0 if claim is None else claim.slot + self.contract.terms.judging_slots
        return max(0, ends - slot) * self._chain.slot_s

    async def _seat(self) -> bool:
        """Whether the open claim has a jury."""
        for pause_s in backoff((limits.CHAIN_AGAIN_S[0], limits.CLAIM_AGAIN_S)):
            if (claim := self.contract.claim) is None or claim.jury:
                break
            await self._chain.wait_for_slot(self.job, claim.slot + 1)
            could_seat = can_seat(claim, await self._chain.slot(self.job))
            if could_seat:
                await self._chain.send(self.job, Seat(self.job))
            if (await self._followed.refresh()).claim == claim:
                if not could_seat:
                    return False
                await trio.sleep(pause_s)
        return self.contract.claim is not None

    async def _is_judging_over(self) -> bool:
        """Waiting is free and a new claim is not, so absent jurors have until another jury would do better."""
        if self.suspended or await self._judging_left_s() or not may_claim(self.contract):
            return False
        return not await why_no_jury(self._chain, self.contract, self._is_live)

    async def _submit(self, approvals: tuple[Approval, ...], *, is_last: bool) -> None:
        """The approvals are on disk first, for the history that the next claim needs."""
        if (claim := self.contract.claim) is None:
            return
        try:
            self._records.hold(self.job, replace(self.held(claim.digest), number=claim.number, approvals=approvals))
        except LocalError as error:  # the buyer gets them from the signers
            self._chain.trouble(self.job, f"closing after this claim: {error}")
            is_last = True
        judge: list[Instruction] = [Judge(self.job, tuple((NodeId(one.juror), one.signature) for one in approvals))]
        await self._followed.commit(*judge, *([Close(self.job)] if is_last else []), done=lambda now: now.claim is None)
        self.evidence = None
