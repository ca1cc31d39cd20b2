"""Receipt version 5: a whole job under protocol version 3. After its release it never changes.

The fields of version 3 describe the job's last contract with all its paid instalments, or one answer of a conversation.
`stages` lists every contract that the result is built on, the last one included, and `total` is their sum. The evidence
of the others is in `evidence.earlier`; a contract from before this version is there as a stage of version 4.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from dataclasses import dataclass, replace
from hashlib import sha256
from typing import Any

from ...envelope.identity import verify
from ...errors import LocalError, RemoteError
from ...units import base58, parse_id
from . import protocol3, receipt2, receipt3, receipt4
from .protocol1 import Answered, AuditedAward, decode
from .protocol3 import ACCEPTANCE, APPROVAL, SIGNERS_MAX, ClaimFile, Terms, statement
from .receipt2 import Network, ProvenContract, _claimed, _metrics, _named
from .receipt4 import STARTS, ProvenStage, _continuation, _order, _total_report

VERIFIED, NOT_VERIFIED = "approved by jurors", "not verified"
STAGE_FIELDS = ("job", "worker", "status", "price_micro_cyx", "paid", "units", "verified_by", "result", "metrics")
RULES, VERSION_4 = protocol3.Rules(), receipt4.ReceiptFormat()


@dataclass(frozen=True, slots=True)
class ClaimEvidence:
    """A paid claim: its encoded ClaimFile, its number in the contract, and each signer's key and signature."""

    file: bytes
    number: int
    approvals: tuple[tuple[bytes, bytes], ...]


@dataclass(frozen=True, slots=True)
class Instalment:
    """A claim whose evidence holds."""

    evidence: ClaimEvidence
    claim: ClaimFile
    digest: bytes
    price: int

    @property
    def signers(self) -> tuple[bytes, ...]:
        return tuple(juror for juror, _ in self.evidence.approvals)


@dataclass(frozen=True, slots=True)
class Settled(receipt2.Settled):
    """`claim` is the last instalment's, and `contract.right` has the signers of all. A conversation has no instalments,
    and its `evidence.acceptance` is the buyer's bare signature."""

    instalments: tuple[Instalment, ...] = ()


def approval(network: Network, award: AuditedAward, number: int, file: bytes) -> bytes:
    """What a juror signs to approve a claim. Raises RemoteError."""
    content = struct.pack("<II", number, decode(file, ClaimFile).charged) + sha256(file).digest()
    return statement(APPROVAL, network.genesis + network.program, award.job, award.worker, content)


def acceptance(network: Network, award: AuditedAward, units: int) -> bytes:
    """What the buyer signs to pay for a contract's first `units`."""
    return statement(ACCEPTANCE, network.genesis + network.program, award.job, award.worker, struct.pack("<I", units))


def audit_award(network: Network, award: bytes) -> AuditedAward:
    with _named("evidence.award"):
        return RULES.audit(award, network.genesis, network.program)


def prove_claims(network: Network, award: bytes, order: bytes, claims: Sequence[ClaimEvidence]) -> Settled:
    """A contract with all its paid claims, the oldest first. RemoteError names the evidence that is invalid."""
    audited, instalments, units = audit_award(network, award), list[Instalment](), 0
    terms = audited.terms
    if sha256(order).digest() != terms.spec_hash:
        raise RemoteError("evidence.order: not the order that was awarded")
    if not claims:
        raise RemoteError("evidence.claims: no claim was paid")
    for index, evidence in enumerate(claims):
        with _named(f"evidence.claims[{index}]"):
            instalments.append(_instalment(network, audited, evidence, instalments[-1] if index else None, units))
        units += instalments[-1].claim.charged
    last, signers = instalments[-1], tuple(dict.fromkeys(juror for one in instalments for juror in one.signers))
    parties = audited.job, audited.requester, audited.worker
    contract = ProvenContract(*parties, terms, units, bool(last.claim.fault), last.digest, 0, "PAID", signers)
    kept = receipt2.Evidence(award, last.evidence.file, order=order)
    return Settled(network, kept, audited, contract, last.claim, tuple(instalments))


def _instalment(
    network: Network, award: AuditedAward, evidence: ClaimEvidence, before: Instalment | None, paid_units: int
) -> Instalment:
    terms, claim = award.terms, decode(evidence.file, ClaimFile)
    assert isinstance(terms, Terms)
    if claim.spec_hash != terms.spec_hash:
        raise RemoteError("it is for a different order")
    if claim.previous != (before.digest if before else b""):
        raise RemoteError("it does not continue the claim before it")
    if type(evidence.number) is not int or not (before.evidence.number if before else 0) < evidence.number < 2**32:
        raise RemoteError("its number is not above that of the claim before it")
    if not 0 < claim.charged <= min(terms.instalment, terms.units - paid_units):
        raise RemoteError(f"the contract does not allow a claim of {claim.charged} units after {paid_units}")
    signers = {juror for juror, _ in evidence.approvals}
    if len(signers) != len(evidence.approvals) or signers & {award.requester, award.worker}:
        raise RemoteError("a juror signs twice, or is a party to the contract")
    least, most = (terms.min_jury // 2 + 1, SIGNERS_MAX) if terms.min_jury else (0, 0)
    if not least <= len(signers) <= most:
        raise RemoteError(f"it has {len(signers)} approvals, but the contract calls for {least} to {most}")
    message = approval(network, award, evidence.number, evidence.file)
    if not all(verify(juror, message, signature) for juror, signature in evidence.approvals):
        raise RemoteError("an approval is not a juror's signature of this claim")
    price = terms.price * (paid_units + claim.charged) // terms.units - terms.price * paid_units // terms.units
    return Instalment(evidence, claim, sha256(evidence.file).digest(), price)


def prove_answer(network: Network, evidence: receipt2.Evidence) -> Settled:
    """A conversation as if it had ended with the answer in `evidence`. Raises the same."""
    award = audit_award(network, evidence.award)
    with _named("evidence.answered"):
        units = RULES.open(evidence.answered, network.genesis, Answered).message.units
    if units > award.terms.units or not verify(award.requester, acceptance(network, award, units), evidence.acceptance):
        raise RemoteError("evidence.acceptance: not the buyer's signature under these units")
    contract = ProvenContract(award.job, award.requester, award.worker, award.terms, units, False, bytes(32), 0, "PAID")
    return Settled(network, evidence, award, contract, None)


class ReceiptFormat(receipt3.ReceiptFormat):
    """`settle`, `accept` and `payments` are inherited for older evidence, and not used here."""

    version = 5
    protocols = (*receipt3.ReceiptFormat.protocols, RULES)
    fields = (*receipt3.ReceiptFormat.fields, "verification", "instalments", "stages", "total")

    def evidence_of(self, found: receipt2.Settled) -> dict[str, Any]:
        """The evidence of one contract, as a receipt has it."""
        assert isinstance(found, Settled)
        kept = found.evidence
        common = {"award": kept.award.hex(), "order": kept.order.hex()}
        if kept.answered:
            return common | {"answered": kept.answered.hex(), "acceptance": kept.acceptance.hex()}
        claims = [
            {
                "file": one.file.hex(),
                "number": one.number,
                "approvals": [{"juror": base58(juror), "signature": signed.hex()} for juror, signed in one.approvals],
            }
            for one in (instalment.evidence for instalment in found.instalments)
        ]
        return common | {"claims": claims}

    def derive(self, found: receipt2.Settled) -> dict[str, Any]:
        """The fields that follow from one contract."""
        assert isinstance(found, Settled)
        contract, claim = found.contract, found.claim
        return {
            "network": {name: base58(getattr(found.network, name)) for name in ("genesis", "program", "treasury")},
            "draw": {"draw": 0, "fault": contract.fault},  # a claim has one jury
            "job": base58(contract.job),
            "requester": base58(contract.requester),
            "worker": base58(contract.worker),
            "status": contract.status,
            "reason": claim.ended if claim else "",
            "price_micro_cyx": contract.terms.price,
            "paid": _paid(found),
            "units": {"paid": contract.units, "all": contract.terms.units},
            "verified_by": [base58(juror) for juror in contract.right],
            "result": self._answer(found) if found.evidence.answered else _claimed(found),
            "metrics": _all_metrics(found),
            "precision": found.precision,
            "instalments": [
                {
                    "units": one.claim.charged,
                    "price_micro_cyx": one.price,
                    "claim_sha256": one.digest.hex(),
                    "verified_by": [base58(juror) for juror in one.signers],
                }
                for one in found.instalments
            ],
        }

    def derive_job(self, stages: Sequence[ProvenStage]) -> dict[str, Any]:
        """The evidence of a job's contracts, and all fields that follow from it. RemoteError names the stage that does
        not follow from the one before."""
        entries, evidence = list[dict[str, Any]](), list[dict[str, Any]]()
        for index, stage in enumerate(stages):
            before, is_new = stages[index - 1] if index else None, isinstance(stage.found, Settled)
            derived = self.derive(stage.found) if is_new else VERSION_4.stage_entry(stage)
            evidence.append(self.evidence_of(stage.found) if is_new else derived)
            with _named(f"stages[{index}]"):
                start = _start(before, stage, alone=len(stages) == 1)
            entries.append({name: derived[name] for name in STAGE_FIELDS} | start)
        paid = {name: sum(one["paid"][name] for one in entries) for name in ("worker", "jurors", "treasury")}
        units = {"paid": sum(one["units"]["paid"] for one in entries), "all": entries[0]["units"]["all"]}
        total = {"paid_micro_cyx": sum(paid.values()), **paid, "units": units}
        return derived | {
            "evidence": evidence[-1] | {"earlier": evidence[:-1]},
            "verification": VERIFIED if all(one["verified_by"] for one in entries) else NOT_VERIFIED,
            "stages": entries,
            "total": total | _total_report([one["metrics"] for one in entries]),
        }

    def open(self, receipt: dict[str, Any]) -> Settled:
        """What the evidence proves of the last contract."""
        where, hexed = receipt["network"], receipt["evidence"]
        ids = (parse_id(where[name], field=f"receipt.network.{name}") for name in ("genesis", "program", "treasury"))
        network, award, order = Network(*ids), bytes.fromhex(hexed["award"]), bytes.fromhex(hexed["order"])
        if "answered" in hexed:
            accepted, answered = bytes.fromhex(hexed["acceptance"]), bytes.fromhex(hexed["answered"])
            return prove_answer(network, receipt2.Evidence(award, b"", (), accepted, order, answered))
        return prove_claims(network, award, order, [_claim_evidence(one) for one in hexed["claims"]])

    def open_stage(self, network: dict[str, Any], evidence: dict[str, Any]) -> ProvenStage:
        """One entry of `evidence.earlier`."""
        if "draw" in evidence:
            return VERSION_4.open_stage(network, evidence)
        found = self.open({"network": network, "evidence": evidence})
        return ProvenStage(found, found.evidence.order)

    def verify(self, receipt: dict[str, Any]) -> Settled:
        self._check_digests(receipt)
        found, stages = self.open(receipt), []
        for index, evidence in enumerate(receipt["evidence"]["earlier"]):
            try:
                stages.append(self.open_stage(receipt["network"], evidence))
            except RemoteError as error:
                raise RemoteError(f"stages[{index}].{error}") from None
        for name, value in self.derive_job([*stages, ProvenStage(found, found.evidence.order)]).items():
            if receipt[name] != value:
                raise LocalError("does not follow from the evidence", field=f"receipt.{name}")
        return found


def _claim_evidence(entry: dict[str, Any]) -> ClaimEvidence:
    approvals = tuple(
        (parse_id(one["juror"], field="receipt.evidence.claims"), bytes.fromhex(one["signature"]))
        for one in entry["approvals"]
    )
    return ClaimEvidence(bytes.fromhex(entry["file"]), entry["number"], approvals)


def _paid(found: Settled) -> dict[str, int]:
    """Of each claim the worker gets 90 %, less the fees that 9 % do not cover. The treasury gets what is left."""
    terms, spent = found.contract.terms, found.contract.earned(found.contract.units)
    claims = [(one.price, terms.fee * len(one.signers)) for one in found.instalments] or [(spent, 0)]
    worker = sum(price - price // 10 - max(0, fees - (price // 10 - price // 100)) for price, fees in claims)
    jurors = sum(fees for _, fees in claims)
    return {"worker": worker, "jurors": jurors, "treasury": spent - worker - jurors, "returned": terms.price - spent}


def _all_metrics(found: Settled) -> dict[str, Any]:
    """The contract's first and last loss, and the worker's last report with the times of all instalments together."""
    if not found.instalments:
        return {}
    reports = [
        receipt3.signed_report(
            replace(found, evidence=replace(found.evidence, file=one.evidence.file), claim=one.claim)
        )
        for one in found.instalments
    ]
    last = {
        name: value for name, value in reports[-1].items() if name not in ("compute_time_ms", "gpu_utilization_ppm")
    }
    losses = found.instalments[0].claim.losses[:4] + found.instalments[-1].claim.losses[-4:]
    return _metrics(losses) | last | _total_report(reports)


def _start(before: ProvenStage | None, stage: ProvenStage, *, alone: bool) -> dict[str, Any]:
    """Where a stage begins, and whether it is proven that it began from the last state of the stage `before`."""
    if not isinstance(stage.found, Settled):
        if before is not None and isinstance(before.found, Settled):
            raise RemoteError("it is older than the stage before")
        return _continuation(before, stage)
    if alone and stage.found.award.announce.kind not in STARTS:
        return {"first_unit": 0, "chained": True}
    order = _order(stage)
    unit_field, blob_field = STARTS[order["kind"]]
    first_unit, blob = order[unit_field], order[blob_field]
    if before is None:  # the buyer may have lost the evidence of the first units
        return {"first_unit": first_unit, "chained": not first_unit}
    earlier, last = _order(before), before.found.claim
    assert last is not None
    is_new = isinstance(before.found, Settled)
    done = (
        sum(one.claim.units for one in before.found.instalments) if isinstance(before.found, Settled) else last.charged
    )
    ended = earlier.get(unit_field, 0) + done
    for name in (unit_field, blob_field, "reference_entries"):  # the reference for dead steps changes no result
        order.pop(name, None)
        earlier.pop(name, None)
    if earlier != order or before.found.contract.requester != stage.found.contract.requester:
        raise RemoteError("it belongs to a different job than the stage before")
    if first_unit != ended:
        raise RemoteError(f"it begins after unit {first_unit}, and the stage before ended with unit {ended}")
    if order["kind"] == "train" and not is_new:  # an older claim does not name its last state's blob
        return {"first_unit": first_unit, "chained": False}
    if blob != (last.state if order["kind"] == "train" and isinstance(last, ClaimFile) else last.result):
        raise RemoteError("it does not begin from the last state of the stage before")
    return {"first_unit": first_unit, "chained": True}
