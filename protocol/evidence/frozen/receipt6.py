"""Receipt version 6: adds claims that the buyer accepted, and claims that failed. After its release it never changes.

An accepted claim has the buyer's signature in place of approvals, and makes the whole job "not verified". Four
jurors' fees go to the treasury.

A job is also "not verified" if the evidence of its first units is missing.

In the pools whose jurors replay a response, the fee pays for all of that work instead of a fifteenth.

`failed_claims` is the buyer's own statement, which the chain can confirm.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from hashlib import sha256
from typing import Any

from ...envelope.identity import KeyPair, verify
from ...errors import LocalError, RemoteError
from ...units import parse_id
from . import protocol1, protocol3, receipt2, receipt5
from .protocol1 import AuditedAward
from .protocol3 import SIGNERS_MAX, Terms
from .receipt2 import Network, ProvenContract, _named
from .receipt4 import ProvenStage
from .receipt5 import NOT_VERIFIED, VERIFIED, ClaimEvidence, Instalment, Settled

FAILED_CLAIMS_MAX = 1_024
REPLAY_POOL_SUFFIX = b"cyx/replay"


class Rules(protocol3.Rules):
    """Adds the fee of replay pools, in which release 0.4.0 neither buys nor sells."""

    def terms(self, announce: protocol1.Announce, bid: protocol1.Bid, last_slot: int) -> Terms:
        terms = super().terms(announce, bid, last_slot)
        if not (terms.min_jury and terms.pool.endswith(REPLAY_POOL_SUFFIX)):
            return terms
        assert isinstance(announce, protocol3.Announce)
        count = protocol3._up(terms.units, terms.instalment)
        fee = 25_000 + 1_000 * protocol3._fetch_mb(announce, count) + 4 * terms.judged_mflop
        fees = count * SIGNERS_MAX * fee
        return replace(terms, fee=fee, price=max(bid.price, protocol3._up(90 * bid.price + 100 * fees, 99)))


RULES = Rules()


def audit_award(network: Network, award: bytes) -> AuditedAward:
    """Verify an award and everything in it. Raises RemoteError."""
    with _named("evidence.award"):
        return RULES.audit(award, network.genesis, network.program)


def has_replay_fee(settlement: receipt2.Settled) -> bool:
    """Return whether a contract's fee follows a rule that earlier receipt versions lack."""
    terms = settlement.contract.terms
    return terms.fee > 0 and terms.pool.endswith(REPLAY_POOL_SUFFIX)


@dataclass(frozen=True, slots=True)
class AcceptedClaim(ClaimEvidence):
    """A claim without approvals. The buyer signed `acceptance` for the contract's units up to the claim's last."""

    acceptance: bytes


def prove_claims(network: Network, award: bytes, order: bytes, claims: Sequence[ClaimEvidence]) -> Settled:
    """Prove a contract from all its paid claims, oldest first. RemoteError names the evidence that is invalid."""
    audited = audit_award(network, award)
    if sha256(order).digest() != audited.terms.spec_hash:
        raise RemoteError("evidence.order: not the order that was awarded")
    if not claims:
        raise RemoteError("evidence.claims: no claim was paid")
    instalments: list[Instalment] = []
    units = 0
    for index, evidence in enumerate(claims):
        with _named(f"evidence.claims[{index}]"):
            instalments.append(_instalment(network, audited, evidence, instalments[-1] if index else None, units))
        units += instalments[-1].claim.charged
    last = instalments[-1]
    signers = tuple(dict.fromkeys(juror for instalment in instalments for juror in instalment.signers))
    parties = audited.job, audited.requester, audited.worker
    contract = ProvenContract(*parties, audited.terms, units, bool(last.claim.fault), last.digest, 0, "PAID", signers)
    last_evidence = receipt2.Evidence(award, last.evidence.file, order=order)
    return Settled(network, last_evidence, audited, contract, last.claim, tuple(instalments))


def _instalment(
    network: Network, award: AuditedAward, evidence: ClaimEvidence, previous: Instalment | None, paid_units: int
) -> Instalment:
    if not isinstance(evidence, AcceptedClaim):
        return receipt5._instalment(network, award, evidence, previous, paid_units)
    assert isinstance(award.terms, Terms)
    if not award.terms.min_jury:
        raise RemoteError("a contract without a jury has no claim to accept")
    without_jury = replace(award, terms=replace(award.terms, min_jury=0))
    instalment = receipt5._instalment(network, without_jury, evidence, previous, paid_units)
    message = receipt5.acceptance(network, award, paid_units + instalment.claim.charged)
    if not verify(award.requester, message, evidence.acceptance):
        raise RemoteError("its acceptance is not the buyer's signature of these units")
    return instalment


def accepted_instalments(settlement: receipt2.Settled) -> list[Instalment]:
    """Return the instalments that were paid on the buyer's signature."""
    instalments = settlement.instalments if isinstance(settlement, Settled) else ()
    return [instalment for instalment in instalments if isinstance(instalment.evidence, AcceptedClaim)]


class ReceiptFormat(receipt5.ReceiptFormat):
    """Each entry of `instalments` and `stages` also has its own `verification`."""

    version = 6
    protocols = (*receipt5.ReceiptFormat.protocols[:-1], RULES)
    fields = (*receipt5.ReceiptFormat.fields, "failed_claims")

    def evidence_of(self, found: receipt2.Settled) -> dict[str, Any]:
        assert isinstance(found, Settled)
        evidence = super().evidence_of(found)
        for entry, instalment in zip(evidence.get("claims", ()), found.instalments, strict=True):
            if isinstance(instalment.evidence, AcceptedClaim):
                entry["acceptance"] = instalment.evidence.acceptance.hex()
        return evidence

    def derive(self, found: receipt2.Settled) -> dict[str, Any]:
        derived = super().derive(found)
        for entry in derived["instalments"]:
            entry["verification"] = VERIFIED if entry["verified_by"] else NOT_VERIFIED
        for instalment in accepted_instalments(found):
            jurors_share = instalment.price // 10 - instalment.price // 100
            uncovered_fees = max(0, SIGNERS_MAX * found.contract.terms.fee - jurors_share)
            derived["paid"]["worker"] -= uncovered_fees
            derived["paid"]["treasury"] += uncovered_fees
        return derived

    def derive_job(self, stages: Sequence[ProvenStage]) -> dict[str, Any]:
        derived = super().derive_job(stages)
        for entry, stage in zip(derived["stages"], stages, strict=True):
            is_verified = stage.found.contract.right and not accepted_instalments(stage.found)
            entry["verification"] = VERIFIED if is_verified else NOT_VERIFIED
            if not is_verified or derived["stages"][0]["first_unit"]:
                derived["verification"] = NOT_VERIFIED
        return derived | {"version": self.version}

    def sign(self, receipt: dict[str, Any], key: KeyPair) -> dict[str, Any]:
        return super().sign(receipt | {"failed_claims": receipt.get("failed_claims", [])}, key)

    def open(self, receipt: dict[str, Any]) -> Settled:
        evidence = receipt["evidence"]
        if "answered" in evidence:
            return super().open(receipt)
        names = ("genesis", "program", "treasury")
        network = Network(*(parse_id(receipt["network"][name], field=f"receipt.network.{name}") for name in names))
        claims = [_claim_evidence(entry) for entry in evidence["claims"]]
        return prove_claims(network, bytes.fromhex(evidence["award"]), bytes.fromhex(evidence["order"]), claims)

    def verify(self, receipt: dict[str, Any]) -> Settled:
        settlement = super().verify(receipt)
        _check_failed_claims(receipt["failed_claims"])
        return settlement


def _claim_evidence(entry: dict[str, Any]) -> ClaimEvidence:
    claim = receipt5._claim_evidence(entry)
    if "acceptance" not in entry:
        return claim
    return AcceptedClaim(claim.file, claim.number, claim.approvals, bytes.fromhex(entry["acceptance"]))


def _check_failed_claims(entries: object) -> None:
    field = "receipt.failed_claims"
    fix = "do not rely on this receipt"
    if not isinstance(entries, list) or len(entries) > FAILED_CLAIMS_MAX:
        raise LocalError(f"is not a list of at most {FAILED_CLAIMS_MAX} claims", field=field, fix=fix)
    for entry in entries:
        types = {name: type(value) for name, value in entry.items()} if isinstance(entry, dict) else {}
        if types != {"job_id": str, "worker": str, "number": int} or not 0 < entry["number"] < 2**32:
            raise LocalError("needs a job_id, a worker and a claim's number in each entry", field=field, fix=fix)
        parse_id(entry["job_id"], field=field)
        parse_id(entry["worker"], field=field)
    if len({entry["job_id"] for entry in entries}) < len(entries):
        raise LocalError("names a contract twice", field=field, fix=fix)
