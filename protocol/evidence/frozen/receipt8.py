"""Receipt version 8: adds evidence of protocol version 4. After its release it never changes.

Each envelope is read by the rules of its own version, so a job's contracts may have begun under either protocol.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from hashlib import sha256
from typing import Any

import msgspec

from ...envelope.identity import verify
from ...errors import RemoteError
from ...units import parse_id
from . import protocol3, protocol4, receipt2, receipt4, receipt5, receipt6, receipt7
from .protocol1 import Answered, AuditedAward
from .receipt2 import Network, ProvenContract, _named
from .receipt4 import ProvenStage
from .receipt5 import ClaimEvidence, Instalment, Settled


def _without_patience(stage: ProvenStage) -> ProvenStage:
    """Return a stage as if its order had been awarded without the state of early stopping, which changes no step."""
    if stage.found.award.announce.kind != "train":
        return stage
    order = receipt4._order(stage)  # This checks that it is the awarded order.
    if order.pop("plateau", None) is None:
        return stage
    encoded = msgspec.msgpack.encode(order)
    contract = stage.found.contract
    contract = replace(contract, terms=replace(contract.terms, spec_hash=sha256(encoded).digest()))
    return replace(stage, order=encoded, found=replace(stage.found, contract=contract))


class ReceiptFormat(receipt7.ReceiptFormat):
    """Has the fields of version 6."""

    version = 8
    protocols = (*receipt7.ReceiptFormat.protocols, protocol4.Rules())

    def audit_award(self, network: Network, award: bytes) -> AuditedAward:
        """Verify an award and everything in it. Raises RemoteError."""
        with _named("evidence.award"):
            return self.rules_of(award).audit(award, network.genesis, network.program)

    def prove_claims(self, network: Network, award: bytes, order: bytes, claims: Sequence[ClaimEvidence]) -> Settled:
        """Prove a contract from all its paid claims, oldest first. RemoteError names the evidence that is invalid."""
        audited = self._audit_with_instalments(network, award)
        if sha256(order).digest() != audited.terms.spec_hash:
            raise RemoteError("evidence.order: not the order that was awarded")
        if not claims:
            raise RemoteError("evidence.claims: no claim was paid")
        is_script = receipt7.is_script(audited)
        if is_script and (len(claims) > 1 or claims[0].approvals or isinstance(claims[0], receipt6.AcceptedClaim)):
            raise RemoteError("evidence.claims: a script job has one claim, which nobody else signs")
        instalments: list[Instalment] = []
        units = 0
        for index, evidence in enumerate(claims):
            previous = instalments[-1] if index else None
            with _named(f"evidence.claims[{index}]"):
                instalments.append(receipt6._instalment(network, audited, evidence, previous, units))
            units += instalments[-1].claim.charged
        last = instalments[-1]
        signers = tuple(dict.fromkeys(juror for instalment in instalments for juror in instalment.signers))
        has_fault = bool(last.claim.fault) and not is_script
        parties = audited.job, audited.requester, audited.worker
        contract = ProvenContract(*parties, audited.terms, units, has_fault, last.digest, 0, "PAID", signers)
        last_evidence = receipt2.Evidence(award, last.evidence.file, order=order)
        return Settled(network, last_evidence, audited, contract, last.claim, tuple(instalments))

    def prove_answer(self, network: Network, evidence: receipt2.Evidence) -> Settled:
        """Prove a conversation as if it had ended with the response in `evidence`. Raises RemoteError."""
        award = self._audit_with_instalments(network, evidence.award)
        with _named("evidence.answered"):
            units = self.open_envelope(evidence.answered, network.genesis, Answered).message.units
        acceptance = receipt5.acceptance(network, award, units)
        if units > award.terms.units or not verify(award.requester, acceptance, evidence.acceptance):
            raise RemoteError("evidence.acceptance: not the buyer's signature under these units")
        parties = award.job, award.requester, award.worker
        contract = ProvenContract(*parties, award.terms, units, False, bytes(32), 0, "PAID")
        return Settled(network, evidence, award, contract, None)

    def derive_job(self, stages: Sequence[ProvenStage]) -> dict[str, Any]:
        """Derive the fields as version 6 does, but let the stages of a training job differ in their `plateau`."""
        entries = list[dict[str, Any]]()
        evidence = list[dict[str, Any]]()
        for index, stage in enumerate(stages):
            is_new = isinstance(stage.found, Settled)
            derived = self.derive(stage.found) if is_new else receipt5.VERSION_4.stage_entry(stage)
            evidence.append(self.evidence_of(stage.found) if is_new else derived)
            with _named(f"stages[{index}]"):
                before = _without_patience(stages[index - 1]) if index else None
                start = receipt5._start(before, _without_patience(stage), alone=len(stages) == 1)
            is_verified = stage.found.contract.right and not receipt6.accepted_instalments(stage.found)
            verification = {"verification": receipt5.VERIFIED if is_verified else receipt5.NOT_VERIFIED}
            entries.append({name: derived[name] for name in receipt5.STAGE_FIELDS} | start | verification)
        paid = {name: sum(entry["paid"][name] for entry in entries) for name in ("worker", "jurors", "treasury")}
        units = {"paid": sum(entry["units"]["paid"] for entry in entries), "all": entries[0]["units"]["all"]}
        total = {"paid_micro_cyx": sum(paid.values()), **paid, "units": units}
        is_verified = not entries[0]["first_unit"] and all(
            entry["verified_by"] and entry["verification"] == receipt5.VERIFIED for entry in entries
        )
        return derived | {
            "evidence": evidence[-1] | {"earlier": evidence[:-1]},
            "verification": receipt5.VERIFIED if is_verified else receipt5.NOT_VERIFIED,
            "stages": entries,
            "total": total | receipt4._total_report([entry["metrics"] for entry in entries]),
            "version": self.version,
        }

    def open(self, receipt: dict[str, Any]) -> Settled:
        evidence = receipt["evidence"]
        names = ("genesis", "program", "treasury")
        network = Network(*(parse_id(receipt["network"][name], field=f"receipt.network.{name}") for name in names))
        award = bytes.fromhex(evidence["award"])
        order = bytes.fromhex(evidence["order"])
        if "answered" in evidence:
            acceptance = bytes.fromhex(evidence["acceptance"])
            answered = bytes.fromhex(evidence["answered"])
            return self.prove_answer(network, receipt2.Evidence(award, b"", (), acceptance, order, answered))
        claims = [receipt6._claim_evidence(entry) for entry in evidence["claims"]]
        return self.prove_claims(network, award, order, claims)

    def _audit_with_instalments(self, network: Network, award: bytes) -> AuditedAward:
        audited = self.audit_award(network, award)
        if not isinstance(audited.terms, protocol3.Terms):
            raise RemoteError(f"evidence.award: protocol version {audited.rules.version} has no instalments")
        return audited
