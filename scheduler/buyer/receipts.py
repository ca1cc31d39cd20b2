"""Writes receipts: over all contracts of a job, whose evidence it stores until the job ends, or of one answer."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import starmap
from typing import TYPE_CHECKING, Any

from ...protocol.contract.draw import SIGNERS_MAX
from ...protocol.envelope.identity import KeyPair, verify
from ...protocol.errors import RemoteError
from ...protocol.evidence.frozen import receipt3, receipt5
from ...protocol.evidence.frozen.protocol1 import Answered, AuditedAward, Opinion
from ...protocol.evidence.frozen.receipt2 import Evidence, Network, Settled
from ...protocol.evidence.frozen.receipt4 import ProvenStage, is_leaf
from ...protocol.evidence.frozen.receipt5 import VERSION_4, ClaimEvidence
from ...protocol.evidence.receipt import NEWEST, format_for
from ...protocol.messages.deal import Approval, ApprovedClaim
from ...protocol.order import TrainOrder, decode_order
from ...protocol.ports.machine import Store
from ...protocol.tree import state_hash
from ...protocol.units import Buffer, JobId, NodeId
from .log.job_log import JobLog
from .plan import read_stages, write_stage
from .purchase.saved_states import PaidClaims

if TYPE_CHECKING:
    from ..contract.watcher import ContractWatcher
    from .purchase.checkpoints import PaidWork
    from .recorder import JobRecorder

OWN_FIELDS = ("transactions", "timeline_ms", "completed_in_ms")  # that do not follow from the evidence
Receipt = dict[str, Any]


@dataclass(frozen=True, slots=True)
class ReceiptLog:
    """The evidence of one job's contracts. Evidence that does not hold costs the receipt, and never the result."""

    record: JobRecorder
    chain: ContractWatcher
    store: Store

    def before(self, unit: int) -> list[dict[str, Any]]:
        """The stored contracts that lead up to this unit."""
        return read_stages(self.record.journal, self.record.told.number, unit)

    def paid_before(self, unit: int) -> list[PaidClaims]:
        """The claims of the stored contracts up to this unit, of a training that this release has ordered."""
        paid = []
        for stage in map(_opened, self.before(unit)):
            found = stage.found
            order = decode_order(stage.order)
            assert isinstance(found, receipt5.Settled) and isinstance(order, TrainOrder)
            evidence = (one.evidence for one in found.instalments)
            claims = [ApprovedClaim(one.file, one.number, tuple(starmap(Approval, one.approvals))) for one in evidence]
            paid.append(PaidClaims(JobId(found.contract.job), NodeId(found.contract.worker), order, claims))
        return paid

    def add(self, work: PaidWork) -> None:
        """Store a contract that the next one continues."""
        if (stage := self._proven(work)) is not None:
            told = self.record.told
            entry = _stored(stage) | _own_fields(told, told.stages, told.last_ms)
            write_stage(self.record.journal, told.number, decode_order(work.order).before, entry)

    def receipt(self, work: PaidWork) -> Receipt | None:
        """The receipt over the job's last contract and all before it."""
        if (stage := self._proven(work)) is None:
            return None
        told = self.record.told
        own = _own_fields(told, told.stages, told.ended_at_ms)
        if earlier := self.before(decode_order(work.order).before):
            return self._chained(earlier, own, stage) or _single(stage, own, self.chain.party.wire.key)
        return _single(stage, own, self.chain.party.wire.key)

    async def last_result(self, unit: int) -> tuple[Buffer, Receipt | None] | None:
        """The result of the stored contracts up to this unit; None if there are none, or the store has lost it."""
        if not (stored := self.before(unit)):
            return None
        result = await self.store.view(stored[-1]["result"]["uri"].removeprefix("ipfs://"))
        own = {name: stored[-1][name] for name in OWN_FIELDS}
        return None if result is None else (result, self._chained(stored, own))

    def _proven(self, work: PaidWork) -> ProvenStage | None:
        network = _network(self.chain)
        told = self.record.told
        award = told.evidence.get("award", b"")
        try:
            if format_for(Evidence(award)) is not NEWEST:
                return _former_stage(work, told, network, self.chain.party.wire.key)
            audited = receipt5.audit_award(network, award)
            claims = [_claim_evidence(one, network, audited) for one in work.claims[:-1]]
            claims += [_claim_evidence(one, network, audited, work.contract.signers) for one in work.claims[-1:]]
            found = receipt5.prove_claims(network, award, work.order, claims)
            if (found.contract.digest, found.contract.units) != (work.contract.result, work.contract.paid_units):
                raise RemoteError("the claims are not those that the chain has paid")
            return ProvenStage(found, work.order)
        except RemoteError as error:
            self.record.trouble(f"no receipt: {error}")
            return None

    def _chained(self, stored: Sequence[dict[str, Any]], own: Receipt, *last: ProvenStage) -> Receipt | None:
        try:
            return _staged([*map(_opened, stored), *last], own, self.chain.party.wire.key)
        except RemoteError as error:
            self.record.trouble(f"the receipt does not cover the earlier contracts: {error}")
            return None


def answer_receipt(told: JobLog, chain: ContractWatcher, answered: bytes, at_ms: int) -> Receipt:
    """The receipt of one answer in a conversation, from the worker's `Answered`, which the buyer accepted at this Unix
    time. It is the same whenever it is made. Raises RemoteError."""
    network = _network(chain)
    kept = told.evidence
    key = chain.party.wire.key
    evidence = Evidence(kept.get("award", b""), order=kept.get("order", b""), answered=answered)
    writer = format_for(evidence)
    units = writer.open_envelope(answered, network.genesis, Answered).message.units
    found: Settled
    if writer is NEWEST:
        accepted = key.sign(receipt5.acceptance(network, receipt5.audit_award(network, evidence.award), units))
        found = receipt5.prove_answer(network, replace(evidence, acceptance=accepted))
    else:
        found = writer.accept(writer.settle(network, evidence, draw=0, fault=False), key, units)
    until_then = {name: ms for name, ms in told.stages.items() if ms <= at_ms}
    return _single(ProvenStage(found, evidence.order), _own_fields(told, until_then, at_ms), key)


def _network(chain: ContractWatcher) -> Network:
    return Network(*chain.network, chain.config.treasury)


def _own_fields(told: JobLog, reached_ms: Mapping[str, int], ended_ms: int) -> Receipt:
    return {
        "transactions": dict(told.transactions),
        "timeline_ms": {name: at_ms - told.placed_at_ms for name, at_ms in reached_ms.items()},
        "completed_in_ms": ended_ms - told.placed_at_ms,
    }


def _claim_evidence(
    claim: ApprovedClaim, network: Network, award: AuditedAward, signers: Sequence[bytes] | None = None
) -> ClaimEvidence:
    """Keeps only the approvals that count, so that a worker cannot spoil the receipt by adding others. The chain names
    the `signers` of the last claim."""
    message = receipt5.approval(network, award, claim.number, claim.file)
    parties = (award.requester, award.worker)
    valid = {
        one.juror: one.signature
        for one in claim.approvals
        if (one.juror not in parties if signers is None else one.juror in signers)
        and verify(one.juror, message, one.signature)
    }
    approvals = sorted(list(valid.items())[:SIGNERS_MAX]) if award.terms.fee else []
    return ClaimEvidence(claim.file, claim.number, tuple(approvals))


def _former_stage(work: PaidWork, told: JobLog, network: Network, key: KeyPair) -> ProvenStage:
    """A contract from before release 0.4.0. The chain no longer has its draw and fault, so the opinions tell them."""
    stored = work.stored
    approvals = dict[bytes, bytes]()
    file = work.claims[-1].file if work.claims else told.evidence.get("claim", b"")
    evidence = Evidence(told.evidence["award"], file)
    draw = 0
    fault = stored.fault
    for raw in (*work.former_opinions, *told.opinions.values()):
        for faulty in (False, True):
            with suppress(RemoteError):
                opinion = VERSION_4.open_envelope(raw, network.genesis, Opinion)
                one = replace(evidence, opinions=(raw,))
                right = VERSION_4.settle(network, one, draw=opinion.message.draw, fault=faulty).contract.right
                if right and opinion.sender in work.contract.signers and opinion.message.draw >= draw:
                    approvals = (approvals if opinion.message.draw == draw else {}) | {opinion.sender: raw}
                    draw = opinion.message.draw
                    fault = faulty
    if not approvals and not stored.accepted:
        raise RemoteError("no juror's approval of the claim is available")
    evidence = replace(evidence, opinions=tuple(raw for _, raw in sorted(approvals.items())))
    writer = format_for(evidence)
    found = writer.settle(network, evidence, draw=draw, fault=fault)
    found = writer.accept(found, key, work.contract.paid_units) if stored.accepted else found
    stage = ProvenStage(found, work.order, stored.first_proof)
    last = stored.last_state
    return stage if last is None else replace(stage, last_leaf=state_hash(last.hashes), last_proof=last.proof)


def _stored(stage: ProvenStage) -> dict[str, Any]:
    """A contract as the journal has it. Release 0.3.0 stored a stage of receipt version 4, which has a `draw`."""
    if not isinstance(stage.found, receipt5.Settled):
        return VERSION_4.stage_entry(stage) | {"network": VERSION_4.derive(stage.found)["network"]}
    derived = NEWEST.derive(stage.found)
    return NEWEST.evidence_of(stage.found) | {name: derived[name] for name in ("network", *receipt5.STAGE_FIELDS)}


def _opened(entry: dict[str, Any]) -> ProvenStage:
    return NEWEST.open_stage(entry["network"], entry)


def _single(stage: ProvenStage, own: Receipt, key: KeyPair) -> Receipt:
    if isinstance(stage.found, receipt5.Settled):
        return _staged([stage], own, key)
    writer = format_for(stage.found.evidence)
    return writer.sign({"version": writer.version, **own, **writer.derive(stage.found)}, key)


def _staged(stages: list[ProvenStage], own: Receipt, key: KeyPair) -> Receipt:
    """A job that has only contracts of earlier releases gets the receipt that release 0.3.0 wrote. Raises RemoteError
    when the contracts do not follow from one another."""
    for index, stage in enumerate(stages):
        claim = stage.found.claim
        first = stages[index - 1].last_leaf if index else b""
        if claim is None or not is_leaf(claim.root, claim.charged + 1, 0, first, stage.first_proof):
            stages[index] = replace(stage, first_proof=())  # a worker must not spoil the receipt with a false proof
    if isinstance(stages[-1].found, receipt5.Settled):
        return NEWEST.sign({"version": NEWEST.version, **own, **NEWEST.derive_job(stages)}, key)
    writer = VERSION_4 if len(stages) > 1 else receipt3.ReceiptFormat()
    staged = VERSION_4.derive_stages(stages) if len(stages) > 1 else {}
    return writer.sign({"version": writer.version, **own, **writer.derive(stages[-1].found), **staged}, key)
