"""A juror's verification of one claim, from the worker's summons to a signed approval or a refusal.

A claim is a worker's commitment to one instalment of a job. The juror downloads the order and the claimed result, and
checks that the claim starts from the last paid state and charges for the work that it holds. It then has the randomly
drawn units recomputed, which for training is the task of `executor/judging/juror.py`. That takes no longer than its fee
pays for.

The juror signs only after it has stored the result and the checkpoints, so that the buyer can get what it has paid for
even if the worker leaves. `Contract.requester` is the buyer.
"""

from __future__ import annotations

from collections.abc import Collection, Hashable
from dataclasses import dataclass, field
from functools import partial
from itertools import accumulate, pairwise

import trio
from msgspec import UNSET

from ...protocol.causes import CAUSE_MAX_CHARS, shortened
from ...protocol.contract.accounts import NO_DIGEST, Contract, OpenClaim
from ...protocol.contract.draw import drawn_units
from ...protocol.contract.pools import precision_of
from ...protocol.contract.pricing import max_judging_s
from ...protocol.contract.statements import approval_message
from ...protocol.early_stopping import MISCOUNTED
from ...protocol.errors import CyxError, RemoteError
from ...protocol.limits.data import HUB_BYTES_PER_MEMORY_BYTE
from ...protocol.limits.deal import HISTORY_MAX_BYTES, VERIFICATION_MAX_S
from ...protocol.limits.shared import MICRO
from ...protocol.limits.trade import BUYER_MIN_BYTES_PER_S
from ...protocol.messages.deal import Approval, ClaimFile, Opinion, Summons
from ...protocol.order import ClaimedOrder, TrainOrder, decode_order, encode_order
from ...protocol.ports.compute import ClaimStatus, Compute, Finding, JudgingTask
from ...protocol.probe import probe_key
from ...protocol.saved_weights import HEAD_MAX_BYTES, SAVED_PARTS
from ...protocol.slots import device_text, main_slot
from ...protocol.tree import STATE, Part, ShownState, part_hash
from ...protocol.units import Buffer, JobId
from ..contract import instalments
from ..contract.jury_times import JuryTimes
from ..contract.records import ContractStore, StoredClaim
from ..contract.state_transfer import check_saved_blob
from ..data.service import ask_order, gather_order, keep_fetched
from ..data.source import buyer_source, slow_source
from ..wire.supervision import plain_nursery
from .claim_states import ClaimStates
from .postponement import Postponement
from .turns import ComputingTurns

PEER_TIMEOUT_DIVISOR = 4
"""The verification period, divided by this, is the time allowed for downloading states from other jurors."""
BLOB_SLACK_BYTES = 16 * MICRO
"""A blob may have twice the download size that the fee pays for, plus this margin."""


class _Invalid(Exception):
    """The claim breaks a rule that needs no computation to check."""


@dataclass(slots=True)
class Verification:
    """One juror's verification of one claim. All verifications of a node share `limiter`."""

    records: ContractStore
    compute: Compute
    limiter: trio.CapacityLimiter
    contract: Contract
    summons: Summons
    rate_micro_per_s: int  # The juror's rate, which converts the fee into compute time.
    postponement: Postponement
    times: JuryTimes
    opinion: Opinion | None = None
    done: trio.Event = field(default_factory=trio.Event)
    states: ClaimStates | None = None
    turns: ComputingTurns | None = None

    @property
    def job(self) -> JobId:
        return self.contract.job

    @property
    def needs_device(self) -> bool:
        """Whether it computes, waits for memory, or fills the device while its process waits for a download."""
        if self.turns is None or not self.turns.has_turn:
            return bool(self.postponement.reason)
        return self.turns.is_computing or not self.postponement.capacity.has_free_memory(self.contract.terms)

    @property
    def _open_claim(self) -> OpenClaim:
        assert self.contract.claim is not None
        return self.contract.claim

    async def run(self) -> None:
        """Verify the claim and set `opinion`. Expected errors become part of the opinion instead of being raised."""
        terms = self.contract.terms
        chain = self.records.chain
        judging_s = terms.judging_slots * chain.slot_s
        timeout_s = self.times.verification_s(terms, judging_s)
        finding = Finding(ClaimStatus.UNAVAILABLE, f"timeout: the claim was not provided within {timeout_s:.0f} s")
        chain.party.counts["verifications_started"] += 1
        slow_source.set(self.contract.worker)
        buyer_source.set((self.contract.requester, BUYER_MIN_BYTES_PER_S))
        signature = b""
        try:
            with trio.move_on_after(timeout_s) as self.postponement.timeout:
                await self.postponement.wait_for_capacity()
                if precision_of(terms.pool):
                    self.compute.prepare()  # PyTorch loads while the claim downloads.
                finding = await self._verify(judging_s)
            if finding.status is ClaimStatus.VALID:
                signature = self._approve(finding)
        except _Invalid as invalid:
            finding = Finding(ClaimStatus.INVALID, str(invalid))
        except CyxError as error:
            finding = Finding(ClaimStatus.UNAVAILABLE, str(error))
        chain.party.counts[f"verdicts/{finding.status.value}"] += 1
        self.opinion = Opinion(
            job=self.job,
            number=self._open_claim.number,
            status=finding.status.value,
            signature=signature,
            reason=shortened(finding.reason),
            probe=finding.probe if signature else b"",
        )

    async def _verify(self, judging_s: float) -> Finding:
        """Verify the claim, and keep its downloads in the store meanwhile, since a slow line can take hours."""
        terms = self.contract.terms
        data = self.records.data_of(self.job, self.contract.requester)
        claim, instalment = await self._read_instalment()
        if instalment.hub_bytes > HUB_BYTES_PER_MEMORY_BYTE * terms.memory_mb * MICRO:
            raise _Invalid("the order references more bytes on a hub than the contract's memory allows")
        outputs = (cid for cid in (claim.result, claim.state, self.summons.history) if cid)
        async with plain_nursery() as nursery:
            nursery.start_soon(keep_fetched, data, (*instalment.blobs, *outputs))
            with data.weights.reserved(instalment.hub_files) as reservation:
                await self._fetch_weights(reservation, instalment)
                finding = await self._judge(claim, instalment, judging_s)
            nursery.cancel_scope.cancel()
        return finding

    async def _fetch_weights(self, reservation: Hashable, instalment: ClaimedOrder) -> None:
        """Download the hub files under a time limit of their own, because a worker cannot speed up our line."""
        data = self.records.data
        peers = data.hub_peers((self.contract.worker, *self.contract.signers), self.job)
        timeout = self.postponement.timeout
        remaining_s = timeout.deadline - trio.current_time()
        timeout.deadline += self.times.download_s(self.contract.terms)
        await data.weights.fetch(reservation, instalment.hub_files, peers=peers, wait=self.times.waits_for_hub)
        timeout.deadline = trio.current_time() + remaining_s

    async def _judge(self, claim: ClaimFile, instalment: ClaimedOrder, judging_s: float) -> Finding:
        contract = self.contract
        data = self.records.data_of(self.job, contract.requester)
        wire = self.records.chain.party.wire
        terms = contract.terms
        parties = (contract.worker, contract.requester)
        turns = self.turns = ComputingTurns(self.limiter, max_judging_s(terms.fee, self.rate_micro_per_s))
        order = await gather_order(
            data,
            self.job,
            encode_order(instalment),
            (*parties, *contract.signers),
            juror=turns.download,
            holders=(contract.worker, *contract.signers),
        )
        max_bytes = 2 * terms.fetch_mb * MICRO + BLOB_SLACK_BYTES
        result = await self.records.view_output(contract, claim.result, parties[:1], min(claim.result_bytes, max_bytes))
        state = await self.records.view_output(contract, claim.state, parties[:1], max_bytes) if claim.state else None
        self._check_amounts(claim, instalment, result)
        states = self.states = ClaimStates(wire, data.store, contract, claim, judging_s / PEER_TIMEOUT_DIVISOR)
        task = JudgingTask(
            claim,
            drawn_units(self._open_claim.seed, self.job, claim.units),
            self._open_claim.seed,
            probe_key(self._open_claim.seed, self._open_claim.digest, wire.me),
            terms.pool,
            terms.memory_mb,
        )

        async def show(leaf: int, parts: Collection[Part], slices: bytes = b"") -> ShownState | None:
            return await turns.download(partial(states.get, leaf, parts, slices))

        judge = partial(self.compute.judge, order, task, result, show)
        async with plain_nursery() as nursery:
            if isinstance(instalment, TrainOrder):
                nursery.start_soon(states.download_ahead, task.drawn)
            finding = await self.postponement.run(partial(turns.run, judge))
            nursery.cancel_scope.cancel()
        if finding is None:
            return Finding(ClaimStatus.INCONCLUSIVE, "verification would take longer than the fee pays for")
        if finding.status in (ClaimStatus.INVALID, ClaimStatus.INCONCLUSIVE):
            device = finding.device or device_text(main_slot(self.compute.slots))
            return Finding(finding.status, f"{shortened(finding.reason, CAUSE_MAX_CHARS)}; juror's device: {device}")
        if finding.status is ClaimStatus.VALID and state is not None:
            finding = await self._check_state(claim, state, finding)
        if finding.status is ClaimStatus.VALID and claim.saved:
            await self._check_saved(claim, instalments.saved_leaves(instalment, claim.units), finding, max_bytes)
        return finding

    async def _read_instalment(self) -> tuple[ClaimFile, ClaimedOrder]:
        """Validate the history of paid claims, and return the new claim with the order of its instalment."""
        contract = self.contract
        chain = self.records.chain
        history = self.summons.history
        sources = contract.worker, contract.requester
        encoded = await ask_order(chain.party.wire, self.job, contract.terms.spec_hash, sources)
        blob: Buffer = b""
        if history is not UNSET:
            blob = await self.records.view_output(contract, history, sources[:1], HISTORY_MAX_BYTES)
        decoded_order = decode_order(encoded)
        try:
            claim = instalments.read_claim(self.summons.file)
            paid_claims = instalments.read_history(blob, contract.result)
            earlier = [instalments.read_claim(entry.file) for entry in paid_claims]
            order = instalments.claimed_order(decoded_order)
            instalment = instalments.instalment_order(order, contract.paid_units, earlier[-1] if earlier else None)
        except RemoteError as error:
            raise _Invalid(str(error)) from None
        if (claim.spec_hash, claim.previous or NO_DIGEST) != (contract.terms.spec_hash, contract.result):
            raise _Invalid("the claim does not continue the last paid claim of this order")
        if sum(entry.charged for entry in earlier) != contract.paid_units:
            raise _Invalid("the paid units have no claim that this one could continue")
        # The buyer's receipt needs the approvals of every earlier claim, or the buyer's own signature in their place.
        for entry, units in zip(paid_claims, accumulate(file.charged for file in earlier), strict=True):
            approvals = instalments.valid_approvals(chain.network, contract, entry)
            jurors = {approval.juror for approval in approvals}
            lacks_approvals = 2 * len(jurors) <= contract.terms.min_jury or approvals != entry.approvals
            if entry.acceptance is not UNSET:
                is_accepted = instalments.is_accepted(chain.network, contract, entry, units)
                lacks_approvals = bool(entry.approvals) or not is_accepted
            if lacks_approvals or (entry is paid_claims[-1] and jurors != set(contract.signers)):
                raise _Invalid(f"the history lacks the approvals of claim {entry.number}")
            await trio.lowlevel.checkpoint()
        return claim, instalment

    def _check_amounts(self, claim: ClaimFile, instalment: ClaimedOrder, result: Buffer) -> None:
        contract = self.contract
        fault = claim.fault is not UNSET
        max_units = instalment.units - 1 if fault else instalment.units  # A fault leaves at least the failing unit.
        if not 1 <= claim.units <= max_units or len(result) != claim.result_bytes:
            raise _Invalid("the claim does not fit the order or its own result")
        if isinstance(instalment, TrainOrder) and not instalment.can_count(instalment.plateau, claim.plateau):
            raise _Invalid(MISCOUNTED)
        stops_early = instalments.stops_early(instalment, claim.units, claim.plateau)
        if instalments.needs_state(instalment, claim.units, ends_order=fault or stops_early) != (
            claim.state is not UNSET
        ):
            raise _Invalid("a claim comes with its last state exactly if steps are left")
        if len(claim.saved) != len(instalments.saved_leaves(instalment, claim.units)):
            raise _Invalid("the claim does not have the checkpoints that were ordered")
        try:
            expected_units = instalments.units_charged(
                contract.terms, contract.paid_units, instalment, claim.units, result, fault=fault
            )
        except RemoteError as error:
            raise _Invalid(str(error)) from None
        charged_max = expected_units
        if stops_early:
            charged_max = instalments.early_stop_charge_max(contract.terms, contract.paid_units, expected_units)
        if not expected_units <= claim.charged <= charged_max or claim.charged != self._open_claim.units:
            raise _Invalid("the units charged do not match the work done")

    async def _check_state(self, claim: ClaimFile, state: Buffer, finding: Finding) -> Finding:
        """Check that the state from which the job will resume matches the claim's last Merkle leaf."""
        assert self.states is not None
        if (last_state := await self.states.get(claim.units, (Part.BUFFERS,))) is None:
            return Finding(ClaimStatus.UNAVAILABLE, "the last checkpoint was not provided")
        offsets = (0, *accumulate(finding.state_sizes))
        view = memoryview(state)
        if len(finding.state_sizes) != len(STATE) or offsets[-1] != len(view):
            raise _Invalid("the delivered checkpoint has the wrong size")
        for (start, end), expected_hash in zip(pairwise(offsets), last_state.hashes.state, strict=True):
            is_large = end - start > BLOB_SLACK_BYTES
            part = view[start:end]
            if (await trio.to_thread.run_sync(part_hash, part) if is_large else part_hash(part)) != expected_hash:
                raise _Invalid("the delivered checkpoint is not the claim's last state")
        return finding

    async def _check_saved(self, claim: ClaimFile, leaves: list[int], finding: Finding, max_bytes: int) -> None:
        """Check each saved checkpoint against its Merkle leaf, and keep it in our store for the buyer."""
        sizes = tuple(size for part, size in zip(STATE, finding.state_sizes, strict=False) if part in SAVED_PARTS)
        if len(leaves) * sum(sizes) > max_bytes:
            raise _Invalid("its checkpoints are larger than the fee pays for")
        data = self.records.data_of(self.job, self.contract.requester)
        worker = (self.contract.worker,)
        for leaf, cid in zip(leaves, claim.saved, strict=True):
            blob = await self.records.view_output(self.contract, cid, worker, sum(sizes) + HEAD_MAX_BYTES)
            data.keep(cid, data.wire.clock.unix_ms() + round(1_000 * VERIFICATION_MAX_S))
            try:
                if await check_saved_blob(blob, claim, leaf) != sizes:
                    raise RemoteError("it has the wrong size")
            except RemoteError as error:
                raise _Invalid(f"the checkpoint of unit {leaf} is not the claim's: {error}") from None

    def _approve(self, finding: Finding) -> bytes:
        """Store the claim, and only then return our signature for it. Raise LocalError if it cannot be stored."""
        contract = self.contract
        claim = self._open_claim
        chain = self.records.chain
        message = approval_message(*chain.network, contract, claim.number, claim.units, claim.digest)
        approval = Approval(chain.party.me, chain.party.wire.key.sign(message))
        self.records.open(self.job, contract.requester, contract.worker)
        stored_claim = StoredClaim(
            file=self.summons.file,
            history=self.summons.history or "",
            number=claim.number,
            approvals=(approval,),
            probes=(finding.probe,),
        )
        self.records.hold(self.job, stored_claim)
        self.records.drop_superseded(self.job, contract.result, claim.digest)
        return approval.signature
