"""Loads and verifies receipts: JSON files that prove offline what a job delivered and cost.

The readable fields are derived from signed evidence: awards with their bids, the worker's claims, and the signatures of
jurors and buyer. `verify_receipt` recomputes them. Fields that nobody else signs, such as the timeline, are covered by
the buyer's signature over one digest per field, so a changed field can be named. Only the chain can confirm that the
jurors were randomly selected, which `cyxnode receipt verify --on-chain` checks.

A response in a conversation has no claim and no jurors. Its receipt describes the contract as if it had ended there,
and its result is the worker's signed summary of that response.

Each receipt version has its own verifier in `frozen/`. This module picks the verifier and describes its findings.
`verdict.py` says what they mean for the whole job.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import asdict
from datetime import UTC, datetime
from typing import Any

from ..causes import shortened
from ..envelope.codec import read_json
from ..envelope.identity import KeyPair
from ..errors import CyxError, LocalError
from ..job_kinds import traits
from ..units import format_cyx
from .frozen import receipt1, receipt2, receipt3, receipt4, receipt5, receipt6, receipt7, receipt8
from .frozen.receipt2 import Evidence, ReceiptFormat, Settled
from .frozen.receipt4 import ProvenStage
from .verification import FailedClaim

RECEIPT_MAX_BYTES = 64 * 1024 * 1024  # a training of a million steps in 1,024 instalments takes about 12 MB
_UNIX_S_MAX = 2**34  # An RPC server may report any time, and this bound is within the range of `datetime`.
NEWEST = receipt8.ReceiptFormat()
VERSION_7 = receipt7.ReceiptFormat()
VERSION_6 = receipt6.ReceiptFormat()
VERSION_5 = receipt5.ReceiptFormat()
_BEFORE_INSTALMENTS = receipt2.ReceiptFormat(), receipt3.ReceiptFormat(), receipt4.ReceiptFormat()
FORMATS: dict[int, ReceiptFormat] = {
    receipt_format.version: receipt_format
    for receipt_format in (*_BEFORE_INSTALMENTS, VERSION_5, VERSION_6, VERSION_7, NEWEST)
}


def format_for(evidence: Evidence) -> ReceiptFormat:
    """Return the oldest format that can hold this evidence, so a receipt that is written again after an upgrade has the
    same bytes as before.

    Raises RemoteError.
    """
    envelopes = (evidence.award, *evidence.opinions, evidence.answered)
    protocol_version = max((NEWEST.rules_of(raw).version for raw in envelopes if raw), default=0)
    return next(candidate for candidate in FORMATS.values() if candidate.protocols[-1].version >= protocol_version)


def job_fields(stages: Sequence[ProvenStage], failed_claims: Sequence[FailedClaim] = ()) -> dict[str, Any]:
    """Return the fields that follow from a job's contracts. Raises RemoteError if they do not continue each other.

    A job of protocol 3 gets the version that its release chose, so that a rewritten receipt keeps its bytes.
    """
    failures = {"failed_claims": [asdict(claim) for claim in failed_claims]}
    if any(format_for(stage.found.evidence) is NEWEST for stage in stages):
        return NEWEST.derive_job(stages) | failures
    if receipt7.is_script(stages[-1].found.award):
        return VERSION_7.derive_job(stages)
    fields = VERSION_6.derive_job(stages)
    has_acceptance = any(receipt6.accepted_instalments(stage.found) for stage in stages)
    has_replay_fee = any(receipt6.has_replay_fee(stage.found) for stage in stages)
    if failed_claims or has_acceptance or has_replay_fee or fields["stages"][0]["first_unit"]:
        return fields | failures
    return {"version": VERSION_5.version, **VERSION_5.derive_job(stages)}


def payment_fields(signature: str, slot: int, unix_s: int | None) -> dict[str, str | int]:
    """Return the entries of `transactions` that name the last payment."""
    fields: dict[str, str | int] = {"payment": signature, "payment_slot": slot}
    if unix_s is not None and 0 <= unix_s < _UNIX_S_MAX:
        fields["payment_time"] = datetime.fromtimestamp(unix_s, UTC).isoformat()
    return fields


def is_version_1(receipt: Mapping[str, Any]) -> bool:
    """Return whether release 0.1.0 wrote a receipt. Such a receipt verifies, but `open_receipt` cannot read it."""
    return type(receipt.get("version")) is int and receipt["version"] == receipt1.VERSION


def format_of(receipt: dict[str, Any]) -> ReceiptFormat:
    """Return the format of a receipt. Raises LocalError if this release has no verifier for it."""
    version = receipt.get("version")
    if type(version) is not int:
        text = "is missing" if version is None else "is not a whole number"
        raise LocalError(text, field="receipt.version", fix="fetch the file again")
    if version not in FORMATS:
        fix = "update cyxnode" if version > max(FORMATS) else "fetch the file again"
        text = f"is {version}, and this cyxnode verifies versions {receipt1.VERSION} to {max(FORMATS)}"
        if is_version_1(receipt):
            text = "is 1: a committee settled this job, without a contract"
            fix = "use cyxnode receipt verify"
        raise LocalError(text, field="receipt.version", fix=fix)
    return FORMATS[version]


def sign_receipt(receipt: dict[str, Any], key: KeyPair) -> dict[str, Any]:
    """Add the field digests and the buyer's signature to an otherwise complete receipt."""
    return format_of(receipt).sign(receipt, key)


def load_receipt(data: bytes) -> dict[str, Any]:
    """Parse a receipt file. Raises LocalError if it is malformed."""
    if not data:
        raise LocalError("is empty", field="receipt", fix="cyxnode job result JOB writes it again")
    if len(data) > RECEIPT_MAX_BYTES:
        raise LocalError(f"{len(data)} bytes, a receipt has at most {RECEIPT_MAX_BYTES}", field="receipt")
    try:
        receipt = read_json(data)
    except (ValueError, RecursionError) as error:
        raise LocalError(
            shortened(f"cannot be read: {error}", 200), field="receipt", fix="fetch the file again"
        ) from None
    receipt = receipt if isinstance(receipt, dict) else {}
    names = (*(receipt1.FIELDS if is_version_1(receipt) else format_of(receipt).fields), "digests", "signature")
    if missing := [name for name in names if name not in receipt]:
        raise LocalError("is missing", field=f"receipt.{missing[0]}", fix="fetch the file again")
    if unknown := sorted(set(receipt) - set(names)):
        text = f"is unknown in a receipt of version {receipt['version']}"
        raise LocalError(text, field=f"receipt.{unknown[0]}", fix="fetch the file again")
    return dict(receipt)


def verify_receipt(receipt: dict[str, Any]) -> list[str]:
    """Verify every hash and signature offline, and return one line for each check.

    Raises a LocalError whose `field` names the first invalid field.
    """
    try:
        if is_version_1(receipt):
            return receipt1.verify_receipt(receipt)
        return _findings(receipt, format_of(receipt).verify(receipt))
    except LocalError:
        raise
    except CyxError as error:
        raise _invalid_receipt(error) from None
    except (LookupError, TypeError, ValueError, AttributeError, ArithmeticError, RecursionError) as error:
        raise LocalError(f"is malformed ({error})", field="receipt") from None


def open_receipt(receipt: dict[str, Any]) -> Settled:
    """Return the settlement that a receipt proves. The receipt must have passed `verify_receipt`."""
    return format_of(receipt).open(receipt)


def contract_receipts(receipt: dict[str, Any]) -> list[dict[str, Any]]:
    """Return each contract of a verified receipt, in a form that `open_receipt` takes."""
    version_3_fields = {"version": receipt3.ReceiptFormat.version, "network": receipt["network"]}
    if receipt["version"] < VERSION_5.version:
        return [stage | version_3_fields for stage in receipt["stages"]] if "stages" in receipt else [receipt]
    earlier = [
        evidence | version_3_fields if "draw" in evidence else receipt | stage | {"evidence": evidence}
        for stage, evidence in zip(receipt["stages"], receipt["evidence"]["earlier"], strict=False)
    ]
    return [*earlier, receipt]


def _findings(receipt: dict[str, Any], settlement: Settled) -> list[str]:
    contract = settlement.contract
    award = settlement.award
    jurors = contract.right or contract.decided
    bids = len(award.ranking)
    lines = [
        f"the buyer's signature and {len(receipt['digests'])} field digests",
        f"job id follows from buyer and job number {contract.terms.number}: {receipt['job']}",
        f"award recomputed from {bids} signed bid{'s' * (bids != 1)}: {award.fault or _rank_text(award.place)}",
    ]
    instalments = settlement.instalments if isinstance(settlement, receipt5.Settled) else ()
    if len(instalments) > 1:
        lines.append(f"each of the {len(instalments)} claims names the hash of the one before it")
    elif settlement.claim is not None and (jurors or not instalments):
        lines.append("the claim file matches the signed hash")
    if "compute_time_ms" in receipt["metrics"]:
        lines.append("the worker signed its compute time and other figures; they are its own statement")
    if settlement.evidence.answered:
        lines.append(
            f"the worker signed response {receipt['result']['answer']}, its hash and its tokens; no juror verified it"
        )
    at_most = "at most " if traits(award.announce.kind).may_end_early else ""
    units = f"{contract.units} of {at_most}{contract.terms.units} units"
    if instalments:
        signatures = [f"{len(jurors)} juror{'s' * (len(jurors) > 1)} signed their approval"] if jurors else []
        if accepted := len(receipt6.accepted_instalments(settlement)):
            signatures.append(f"not verified: the buyer accepted {accepted} claim{'s' * (accepted > 1)}")
        approved = "; ".join(signatures) or "not verified: the job was sold without a jury"
        paid = f"{units} were paid"
        if len(instalments) > 1:
            paid += f" in {len(instalments)} instalments"
        lines.append(f"{approved}; {paid}, according to the file")
    else:
        lines += [f"{len(jurors)} jurors signed {'RIGHT' if contract.right else contract.status}"] if jurors else []
        lines += [f"the buyer accepted {units}"] if contract.status == "PAID" else []
    lines.append("payments: worker, jurors, treasury and refund add up")
    stages = receipt.get("stages", [])
    return lines + (
        _stage_findings(receipt) if len(stages) > 1 or not all(stage["chained"] for stage in stages) else []
    )


def _stage_findings(receipt: dict[str, Any]) -> list[str]:
    lines = []
    total = receipt["total"]
    for number, stage in enumerate(receipt["stages"], 1):
        units = f"units {stage['first_unit'] + 1} to {stage['first_unit'] + stage['units']['paid']}"
        origin = "started from the final checkpoint of the previous stage" if number > 1 else "started the job"
        if not stage["chained"]:
            origin = "only the buyer attests its initial checkpoint"
        signatures = f"award and {len(stage['verified_by'])} jurors' signatures"
        if not stage["verified_by"] or stage.get("verification") == receipt5.NOT_VERIFIED:
            signatures += ", not verified"
        lines.append(f"stage {number}: {units}, {signatures}; {origin}")
    cost = f"{format_cyx(total['paid_micro_cyx'])} CYX"
    return [*lines, f"{len(lines)} stages: {total['units']['paid']} of {total['units']['all']} units for {cost} in all"]


def _rank_text(place: int) -> str:
    """Describe the winner's rank. A buyer skips better bids if their nodes decline or it prefers another node."""
    return f"number {place + 1}, after better bids were skipped" if place else "the best"


def _invalid_receipt(error: CyxError) -> LocalError:
    """Return a frozen verifier's error, whose message begins with the invalid field, with that as its `field`."""
    name, _, message = str(error).partition(": ")
    return LocalError(message or name, field=f"receipt.{name}" if message else "receipt.evidence")
