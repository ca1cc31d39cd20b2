"""The receipt: one JSON file that verifies offline, years later, without us.

Its readable fields follow from signed evidence: each award with all bids that it counted, the worker's claims, what
jurors and buyer signed. `verify_receipt` recomputes each from the evidence. What nobody else signs (timeline,
transactions) is covered by the buyer's signature over a digest per field, so one flipped bit is found and the field
named. That the jurors were drawn by lot only the chain can tell: `cyxnode receipt verify --rpc` asks it.

An answer in a conversation has no claim and no jurors. Its receipt is that of the contract if it had ended there, and
its result is what the worker has signed of this one answer.

Each receipt version has its own verifier in `frozen/`. This module picks the verifier and words its findings.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from ..causes import shortened
from ..envelope.codec import read_json
from ..envelope.identity import KeyPair
from ..errors import CyxError, LocalError
from ..precision import guarantee
from ..units import format_cyx
from .frozen import receipt1, receipt2, receipt3, receipt4, receipt5
from .frozen.receipt2 import Evidence, ReceiptFormat, Settled

RECEIPT_MAX_BYTES = 64 * 1024 * 1024  # a training of a million steps in 1,024 instalments takes about 12 MB
NEWEST = receipt5.ReceiptFormat()
_RELEASED = receipt2.ReceiptFormat(), receipt3.ReceiptFormat(), receipt4.ReceiptFormat()
FORMATS: dict[int, ReceiptFormat] = {one.version: one for one in (*_RELEASED, NEWEST)}


def format_for(evidence: Evidence) -> ReceiptFormat:
    """The oldest format that can hold this evidence, so a receipt that is written again after an upgrade has the same
    bytes as before. Raises RemoteError."""
    envelopes = (evidence.award, *evidence.opinions, evidence.answered)
    needed = max((NEWEST.rules_of(raw).version for raw in envelopes if raw), default=0)
    return next(one for one in FORMATS.values() if one.protocols[-1].version >= needed)


def is_version_1(receipt: Mapping[str, Any]) -> bool:
    """Whether release 0.1.0 wrote it. It can be loaded and verified, but has no contract for `open_receipt`."""
    return type(receipt.get("version")) is int and receipt["version"] == receipt1.VERSION


def format_of(receipt: dict[str, Any]) -> ReceiptFormat:
    """The format that a receipt names. LocalError when this release has no verifier for it."""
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
    """Complete a receipt that has all fields of its version with their digests and the buyer's signature."""
    return format_of(receipt).sign(receipt, key)


def load_receipt(data: bytes) -> dict[str, Any]:
    """Parse a receipt file; LocalError when it is not one."""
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
    """Check every hash and signature with no network; returns what was checked, one line each. Raises LocalError whose
    `field` names the first field that does not hold."""
    try:
        if is_version_1(receipt):
            return receipt1.verify_receipt(receipt)
        return _findings(receipt, format_of(receipt).verify(receipt))
    except LocalError:
        raise
    except CyxError as error:
        name, _, message = str(error).partition(": ")
        raise LocalError(message or name, field=f"receipt.{name}" if message else "receipt.evidence") from None
    except (LookupError, TypeError, ValueError, AttributeError, ArithmeticError, RecursionError) as error:
        raise LocalError(f"is malformed ({error})", field="receipt") from None


def open_receipt(receipt: dict[str, Any]) -> Settled:
    """What a receipt proves; for one that `verify_receipt` has passed."""
    return format_of(receipt).open(receipt)


def contract_receipts(receipt: dict[str, Any]) -> list[dict[str, Any]]:
    """Each contract of a verified receipt, in a form that `open_receipt` takes."""
    older = {"version": receipt3.ReceiptFormat.version, "network": receipt["network"]}
    if receipt["version"] < NEWEST.version:
        return [stage | older for stage in receipt["stages"]] if "stages" in receipt else [receipt]
    earlier = [
        evidence | older if "draw" in evidence else receipt | stage | {"evidence": evidence}
        for stage, evidence in zip(receipt["stages"], receipt["evidence"]["earlier"], strict=False)
    ]
    return [*earlier, receipt]


def guarantee_of(found: Settled) -> str:
    """What the verification behind a receipt guarantees. The precision decides that for trainings and predictions."""
    if not found.contract.right:
        return "This result is not verified: no jurors checked it. The receipt shows only who sold it and what it cost."
    if found.award.announce.kind == "infer":
        return "Jurors checked randomly selected responses against the same model file, which determines the precision."
    return guarantee(found.precision)


def _findings(receipt: dict[str, Any], found: Settled) -> list[str]:
    contract = found.contract
    award = found.award
    jurors = contract.right or contract.decided
    bids = len(award.ranking)
    lines = [
        f"the buyer's signature and {len(receipt['digests'])} field digests",
        f"job id follows from buyer and job number {contract.terms.number}: {receipt['job']}",
        f"award recomputed from {bids} signed bid{'s' * (bids != 1)}: {award.fault or _which(award.place)}",
    ]
    instalments = found.instalments if isinstance(found, receipt5.Settled) else ()
    if len(instalments) > 1:
        lines.append(f"each of the {len(instalments)} claims names the hash of the one before it")
    elif found.claim is not None and (jurors or not instalments):
        lines.append("the claim file matches the signed hash")
    if "compute_time_ms" in receipt["metrics"]:
        lines.append("the worker signed its compute time and other figures; they are its own statement")
    if found.evidence.answered:
        lines.append(
            f"the worker signed response {receipt['result']['answer']}, its hash and its tokens; no juror verified it"
        )
    at_most = "at most " if award.announce.kind in ("infer", "converse") else ""
    units = f"{contract.units} of {at_most}{contract.terms.units} units"
    if instalments:
        approved = (
            f"{len(jurors)} juror{'s' * (len(jurors) > 1)} signed their approval"
            if jurors
            else "not verified: the job was sold without a jury"
        )
        lines.append(f"{approved}; {units} were paid" + f" in {len(instalments)} instalments" * (len(instalments) > 1))
    else:
        lines += [f"{len(jurors)} jurors signed {'RIGHT' if contract.right else contract.status}"] if jurors else []
        lines += [f"the buyer accepted {units}"] if contract.status == "PAID" else []
    lines.append("payments: worker, jurors, treasury and refund add up")
    stages = receipt.get("stages", [])
    return lines + (_stage_findings(receipt) if len(stages) > 1 or not all(one["chained"] for one in stages) else [])


def _stage_findings(receipt: dict[str, Any]) -> list[str]:
    lines = []
    total = receipt["total"]
    for number, stage in enumerate(receipt["stages"], 1):
        units = f"units {stage['first_unit'] + 1} to {stage['first_unit'] + stage['units']['paid']}"
        began = "started from the final checkpoint of the previous stage" if number > 1 else "started the job"
        if not stage["chained"]:
            began = "only the buyer attests its initial checkpoint"
        lines.append(f"stage {number}: {units}, award and {len(stage['verified_by'])} jurors' signatures; {began}")
    cost = f"{format_cyx(total['paid_micro_cyx'])} CYX"
    return [*lines, f"{len(lines)} stages: {total['units']['paid']} of {total['units']['all']} units for {cost} in all"]


def _which(place: int) -> str:
    """A buyer may pass over better bids: their nodes have declined, or it wants another one."""
    return f"number {place + 1}, after better bids were skipped" if place else "the best"
