"""Receipt version 7: adds script jobs. After its release it never changes.

A script job has one contract without a jury, and one claim. Its units are seconds of running time, as the worker states
them. `result` names the list of its files, its log and its exit code, and `reason` says why it has failed. It has no
`precision`.
"""

from __future__ import annotations

from collections.abc import Sequence
from hashlib import sha256
from typing import Any, Literal

from ...errors import RemoteError
from ...units import parse_id
from . import protocol1, protocol3, receipt2, receipt5, receipt6
from .protocol1 import Signed
from .receipt2 import Network, ProvenContract, _named
from .receipt5 import ClaimEvidence, Settled


class Announce(protocol3.Announce, frozen=True, kw_only=True):
    kind: Literal["train", "predict", "infer", "converse", "script"]  # type: ignore[assignment]


class Rules(receipt6.Rules):
    """Adds the kind "script", whose terms follow the same rules as the others'."""

    def open_announce(self, raw: bytes, genesis: bytes) -> Signed[protocol1.Announce]:
        opened = self.open(raw, genesis, Announce)
        return Signed(opened.sender, opened.message)


RULES = Rules()


def is_script(award: protocol1.AuditedAward) -> bool:
    return str(award.announce.kind) == "script"


def audit_award(network: Network, award: bytes) -> protocol1.AuditedAward:
    """Verify an award and everything in it. Raises RemoteError."""
    with _named("evidence.award"):
        return RULES.audit(award, network.genesis, network.program)


def prove_claims(network: Network, award: bytes, order: bytes, claims: Sequence[ClaimEvidence]) -> Settled:
    """Prove a contract from all its paid claims, oldest first. RemoteError names the evidence that is invalid."""
    audited = audit_award(network, award)
    if not is_script(audited):
        return receipt6.prove_claims(network, award, order, claims)
    if sha256(order).digest() != audited.terms.spec_hash:
        raise RemoteError("evidence.order: not the order that was awarded")
    if len(claims) != 1 or claims[0].approvals or isinstance(claims[0], receipt6.AcceptedClaim):
        raise RemoteError("evidence.claims: a script job has one claim, which nobody else signs")
    with _named("evidence.claims[0]"):
        instalment = receipt5._instalment(network, audited, claims[0], None, 0)
    claim = instalment.claim
    parties = audited.job, audited.requester, audited.worker
    contract = ProvenContract(*parties, audited.terms, claim.charged, False, instalment.digest, 0, "PAID", ())
    evidence = receipt2.Evidence(award, claims[0].file, order=order)
    return Settled(network, evidence, audited, contract, claim, (instalment,))


class ReceiptFormat(receipt6.ReceiptFormat):
    """Has the fields of version 6."""

    version = 7
    protocols = (*receipt6.ReceiptFormat.protocols[:-1], RULES)

    def derive(self, found: receipt2.Settled) -> dict[str, Any]:
        return super().derive(found) | ({"precision": None} if is_script(found.award) else {})

    def open(self, receipt: dict[str, Any]) -> Settled:
        evidence = receipt["evidence"]
        if "answered" in evidence:
            return super().open(receipt)
        names = ("genesis", "program", "treasury")
        network = Network(*(parse_id(receipt["network"][name], field=f"receipt.network.{name}") for name in names))
        claims = [receipt6._claim_evidence(entry) for entry in evidence["claims"]]
        return prove_claims(network, bytes.fromhex(evidence["award"]), bytes.fromhex(evidence["order"]), claims)
