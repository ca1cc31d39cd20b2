"""Builds receipts for jobs and for single responses, and stores each contract's evidence until its job ends."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import starmap
from typing import TYPE_CHECKING, Any

import trio

from ...protocol.contract.accounts import Contract
from ...protocol.contract.draw import SIGNERS_MAX
from ...protocol.envelope.identity import KeyPair, verify
from ...protocol.errors import CyxError, LocalError, RemoteError
from ...protocol.evidence.bill import has_minimum_claim
from ...protocol.evidence.frozen import receipt5, receipt6
from ...protocol.evidence.frozen.protocol1 import Answered, AuditedAward
from ...protocol.evidence.frozen.receipt2 import Evidence, Network, Settled
from ...protocol.evidence.frozen.receipt4 import ProvenStage, is_leaf
from ...protocol.evidence.frozen.receipt5 import ClaimEvidence
from ...protocol.evidence.receipt import NEWEST, VERSION_5, format_for, job_fields, payment_fields, sign_receipt
from ...protocol.evidence.verification import FailedClaim
from ...protocol.messages.deal import Approval, ApprovedClaim
from ...protocol.order import TrainOrder, decode_order
from ...protocol.ports.ledger import Ledger
from ...protocol.ports.machine import Store
from ...protocol.units import Buffer, JobId, NodeId
from ..contract.events import PAYMENT, Sent
from ..contract.instalments import read_claim
from ..legacy.receipts import encode_former_stage, former_receipt, prove_former_stage
from .log.costs import JurorFees, write_claims
from .log.job_log import JobLog
from .plan import read_stages, write_stage
from .purchase.saved_states import PaidClaims

if TYPE_CHECKING:
    from ..contract.watcher import ContractWatcher
    from .purchase.checkpoints import PaidWork
    from .recorder import JobRecorder

BUYER_FIELDS = ("transactions", "timeline_ms", "completed_in_ms")  # Stated by the buyer, not derived from evidence.
PAYMENT_LOOKUP_S = 10.0
Receipt = dict[str, Any]


@dataclass(frozen=True, slots=True)
class ReceiptLog:
    """The evidence of one job's contracts. Invalid evidence prevents the receipt, but never the result."""

    recorder: JobRecorder
    chain: ContractWatcher
    store: Store

    def before(self, unit: int) -> list[dict[str, Any]]:
        """Return the stored contracts that precede `unit`."""
        return read_stages(self.recorder.journal, self.recorder.job_log.number, unit)

    def paid_before(self, unit: int) -> list[PaidClaims]:
        """Return the claims of the contracts before `unit`, which must be training contracts in the current format."""
        contracts = []
        for stage in map(_decode_stage, self.before(unit)):
            settled = stage.found
            order = decode_order(stage.order)
            assert isinstance(settled, receipt5.Settled) and isinstance(order, TrainOrder)
            evidence = (entry.evidence for entry in settled.instalments)
            claims = [
                ApprovedClaim(entry.file, entry.number, tuple(starmap(Approval, entry.approvals))) for entry in evidence
            ]
            contracts.append(PaidClaims(JobId(settled.contract.job), NodeId(settled.contract.worker), order, claims))
        return contracts

    def add(self, work: PaidWork) -> None:
        """Store the evidence of a contract that another contract will continue."""
        if (stage := self._prove_stage(work)) is not None:
            job_log = self.recorder.job_log
            entry = _encode_stage(stage) | _buyer_fields(job_log, job_log.stages, job_log.last_ms)
            write_stage(self.recorder.journal, job_log.number, decode_order(work.order).before, entry)

    def receipt(self, work: PaidWork) -> Receipt | None:
        """Return the receipt for the job's last contract and all earlier ones, or None if the evidence is invalid."""
        if (stage := self._prove_stage(work)) is None:
            return None
        job_log = self.recorder.job_log
        buyer_fields = _buyer_fields(job_log, job_log.stages, job_log.ended_at_ms)
        earlier = self.before(decode_order(work.order).before)
        if earlier and (receipt := self._chained_receipt(earlier, buyer_fields, stage)):
            return receipt
        return _signed_receipt([stage], buyer_fields, self.chain.party.wire.key, self._failed_claims())

    async def last_result(self, unit: int) -> tuple[Buffer, Receipt | None] | None:
        """Return the result and receipt of the contracts before `unit`, or None if no result is stored."""
        if not (stored := self.before(unit)):
            return None
        result = await self.store.view(stored[-1]["result"]["uri"].removeprefix("ipfs://"))
        buyer_fields = {name: stored[-1][name] for name in BUYER_FIELDS}
        return None if result is None else (result, self._chained_receipt(stored, buyer_fields))

    def _failed_claims(self) -> Sequence[FailedClaim]:
        job_log = self.recorder.job_log
        job_log.read_costs()
        return job_log.verification.failed_claims

    def _prove_stage(self, work: PaidWork) -> ProvenStage | None:
        network = _network(self.chain)
        job_log = self.recorder.job_log
        award = job_log.evidence.get("award", b"")
        try:
            if format_for(Evidence(award)).version < VERSION_5.version:
                file = work.claims[-1].file if work.claims else job_log.evidence.get("claim", b"")
                evidence = Evidence(award, file, opinions=(*work.stored.opinions, *job_log.opinions.values()))
                return prove_former_stage(work.contract, work.stored, evidence, network, self.chain.party.wire.key)
            audited = NEWEST.audit_award(network, award)
            claims = []
            paid_units = 0
            for claim in work.claims:
                paid_units += read_claim(claim.file).charged
                signers = work.contract.signers if claim is work.claims[-1] else None
                claims.append(_claim_evidence(claim, network, audited, paid_units, signers))
            settled = NEWEST.prove_claims(network, award, work.order, claims)
            if (settled.contract.digest, settled.contract.units) != (work.contract.result, work.contract.paid_units):
                raise RemoteError("the claims are not those that the chain has paid")
            approvals = sum(len(claim.approvals) for claim in claims)
            fees = JurorFees(approvals * audited.terms.fee, paid_units, claims[-1].number)
            with suppress(LocalError):  # A full disk leaves the fees unknown, but must not withhold the result.
                is_minimum = has_minimum_claim(settled)
                write_claims(self.recorder.journal, job_log.number, audited.job, fees, has_minimum_claim=is_minimum)
            job_log.read_costs()
            return ProvenStage(settled, work.order)
        except RemoteError as error:
            self.recorder.warn(f"no receipt: {error}")
            return None

    def _chained_receipt(
        self, stored: Sequence[dict[str, Any]], buyer_fields: Receipt, *last: ProvenStage
    ) -> Receipt | None:
        try:
            stages = [*map(_decode_stage, stored), *last]
            return _signed_receipt(stages, buyer_fields, self.chain.party.wire.key, self._failed_claims())
        except RemoteError as error:
            self.recorder.warn(f"the receipt does not cover the earlier contracts: {error}")
            return None


async def record_payment(recorder: JobRecorder, ledger: Ledger, contract: Contract) -> None:
    """Log a contract's last payment for its receipt, if the chain's history has it.

    A job that has ended is left alone, so that its receipt stays the same when it is written again. A converted
    contract has no start slot, and was paid by an earlier release's instructions.
    """
    job_log = recorder.job_log
    if job_log.ended or job_log.payment is not None or not (contract.paid_units and contract.started_slot):
        return
    with trio.move_on_after(PAYMENT_LOOKUP_S), suppress(CyxError):  # The receipt is valid without the payment.
        if (payment := await ledger.payment(contract)) is not None:
            recorder.emit(Sent(PAYMENT, payment.signature, payment.slot, payment.unix_s))


def answer_receipt(job_log: JobLog, chain: ContractWatcher, answered: bytes, at_ms: int) -> Receipt:
    """Return the receipt for one response of a conversation.

    `answered` is the worker's signed Answered, which the buyer accepted at the Unix time `at_ms`. The receipt does not
    depend on when it is built. Raises RemoteError if the evidence is invalid.
    """
    network = _network(chain)
    envelopes = job_log.evidence
    key = chain.party.wire.key
    evidence = Evidence(envelopes.get("award", b""), order=envelopes.get("order", b""), answered=answered)
    writer = format_for(evidence)
    units = writer.open_envelope(answered, network.genesis, Answered).message.units
    settled: Settled
    if writer.version >= VERSION_5.version:
        accepted = key.sign(receipt5.acceptance(network, NEWEST.audit_award(network, evidence.award), units))
        settled = NEWEST.prove_answer(network, replace(evidence, acceptance=accepted))
    else:
        settled = writer.accept(writer.settle(network, evidence, draw=0, fault=False), key, units)
    earlier_stages = {name: ms for name, ms in job_log.stages.items() if ms <= at_ms}
    return _signed_receipt([ProvenStage(settled, evidence.order)], _buyer_fields(job_log, earlier_stages, at_ms), key)


def _network(chain: ContractWatcher) -> Network:
    return Network(*chain.network, chain.config.treasury)


def _buyer_fields(job_log: JobLog, reached_ms: Mapping[str, int], ended_ms: int) -> Receipt:
    transactions: dict[str, str | int] = dict(job_log.transactions)
    if (payment := job_log.payment) is not None:
        transactions |= payment_fields(payment.signature, payment.slot, payment.unix_s)
    return {
        "transactions": transactions,
        "timeline_ms": {name: at_ms - job_log.placed_at_ms for name, at_ms in reached_ms.items()},
        "completed_in_ms": ended_ms - job_log.placed_at_ms,
    }


def _claim_evidence(
    claim: ApprovedClaim, network: Network, award: AuditedAward, paid_units: int, signers: Sequence[bytes] | None
) -> ClaimEvidence:
    """Return a claim's evidence with only its valid approvals, so that a worker cannot spoil it with others.

    `paid_units` include the claim's own. For the last claim, the chain provides the `signers`.
    """
    acceptance = receipt5.acceptance(network, award, paid_units)
    if claim.acceptance and not signers and verify(award.requester, acceptance, claim.acceptance):
        return receipt6.AcceptedClaim(claim.file, claim.number, (), claim.acceptance)
    message = receipt5.approval(network, award, claim.number, claim.file)
    parties = (award.requester, award.worker)
    valid = {
        approval.juror: approval.signature
        for approval in claim.approvals
        if (approval.juror not in parties if signers is None else approval.juror in signers)
        and verify(approval.juror, message, approval.signature)
    }
    approvals = sorted(list(valid.items())[:SIGNERS_MAX]) if award.terms.fee else []
    return ClaimEvidence(claim.file, claim.number, tuple(approvals))


def _encode_stage(stage: ProvenStage) -> dict[str, Any]:
    """Return a stage's journal entry."""
    if not isinstance(stage.found, receipt5.Settled):
        return encode_former_stage(stage)
    derived = NEWEST.derive(stage.found)
    return NEWEST.evidence_of(stage.found) | {name: derived[name] for name in ("network", *receipt5.STAGE_FIELDS)}


def _decode_stage(entry: dict[str, Any]) -> ProvenStage:
    return NEWEST.open_stage(entry["network"], entry)


def _signed_receipt(
    stages: list[ProvenStage], buyer_fields: Receipt, key: KeyPair, failed_claims: Sequence[FailedClaim] = ()
) -> Receipt:
    """Return the signed receipt for a sequence of contracts. Raises RemoteError if one does not continue another."""
    for index, stage in enumerate(stages):
        claim = stage.found.claim
        first = stages[index - 1].last_leaf if index else b""
        if claim is None or not is_leaf(claim.root, claim.charged + 1, 0, first, stage.first_proof):
            stages[index] = replace(stage, first_proof=())  # a worker must not spoil the receipt with a false proof
    if not isinstance(stages[-1].found, receipt5.Settled):
        return former_receipt(stages, buyer_fields, key)
    fields = job_fields(stages, failed_claims)
    return sign_receipt({"version": fields["version"], **buyer_fields, **fields}, key)
