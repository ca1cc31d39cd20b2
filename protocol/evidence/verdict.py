"""Derives one verdict for a whole job from a receipt of any version, and lists what the receipt cannot prove.

Every function here takes a receipt that has passed `verify_receipt`.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any

import msgspec

from ..envelope.identity import verify
from ..errors import LocalError
from ..job_kinds import traits
from ..precision import guarantee
from ..units import Precision
from .frozen import receipt1, receipt3, receipt5, receipt6
from .frozen.receipt2 import Settled
from .receipt import contract_receipts, is_version_1, open_receipt
from .verification import NOT_VERIFIED, VERIFIED, Basis, FailedClaim, PaidUnits, Verification, verification_of

_SIGNERS_UNCHECKED = "that the signers were selected as jurors; a buyer can sign with keys of its own (use --on-chain)"
_PAYMENTS_UNCHECKED = "that these payments were made, and no others (use --on-chain)"
_SAMPLE_ONLY = "the work outside the jurors' random sample, and the reported losses and metrics"
_TIMELINE_UNCHECKED = "the timeline and the list of transactions, which are the buyer's own statement"


@dataclass(frozen=True, slots=True)
class Assessment:
    """What a receipt says about its job, and where that ends."""

    verification: Verification
    precision: Precision
    guarantee: str
    not_checked: tuple[str, ...]


def assess(receipt: dict[str, Any], *, on_chain: bool = False, failures: Sequence[FailedClaim] = ()) -> Assessment:
    """Assess a receipt. `on_chain` says that the chain has confirmed it, and `failures` are the claims failed there.

    Raises LocalError if the worker's signature contradicts the result, and the chain has not settled that question.
    """
    if is_version_1(receipt):
        return _assess_version_1(receipt, on_chain)
    contracts = [open_receipt(part) for part in contract_receipts(receipt)]
    last = contracts[-1]
    kind = last.award.announce.kind
    failed_claims = tuple(dict.fromkeys((*named_failures(receipt), *failures)))
    # Before release 0.4.0 every job had a jury, and without one no claim can fail.
    had_jury = bool(failed_claims) or any(getattr(part.contract.terms, "min_jury", 1) for part in contracts)
    verification = verification_of(
        kind=kind,
        jury=not traits(kind).is_interactive and had_jury,
        ended=True,
        paid=_paid_units(receipt, contracts),
        failed_claims=failed_claims,
    )
    not_checked = list(_not_checked(receipt, contracts, on_chain))
    chain_proves_result = on_chain and (isinstance(last, receipt5.Settled) or bool(last.contract.right))
    if last.claim is not None and not chain_proves_result and not _worker_signed_result(last):
        not_checked.insert(0, "that the worker made this result, since the receipt lacks its signature")
        if verification.verdict == VERIFIED and isinstance(last, receipt5.Settled):  # these workers always sign
            detail = "the worker did not sign this result, so only --on-chain can confirm it"
            verification = replace(verification, verdict=NOT_VERIFIED, detail=detail)
    if kind == "infer":
        method = "Jurors checked randomly selected responses against the same model file, which sets the precision."
    else:
        method = guarantee(last.precision)
    return Assessment(verification, last.precision, _guarantee(verification, method, on_chain), tuple(not_checked))


def named_failures(receipt: dict[str, Any]) -> list[FailedClaim]:
    """Return the failed claims that the buyer lists. Receipts before version 6 list none."""
    return [FailedClaim(**entry) for entry in receipt.get("failed_claims", ())]


def names_payment(receipt: dict[str, Any]) -> bool:
    """Return whether the buyer names the paying transaction, which a check on the chain then confirms."""
    return isinstance(receipt["transactions"], dict) and "payment" in receipt["transactions"]


def _assess_version_1(receipt: dict[str, Any], on_chain: bool) -> Assessment:
    basis: Basis = "jurors" if receipt["result"] else "unknown"
    paid = [PaidUnits(basis)] if receipt["result"] or receipt["paid"]["amount"] else []
    verification = verification_of(
        kind=receipt1.prove(receipt).committee.announce.kind, jury=True, ended=True, paid=paid
    )
    method = "A committee of release 0.1.0 signed the settlement. Its members checked samples of a paid result."
    offline = () if on_chain else (_SIGNERS_UNCHECKED, _PAYMENTS_UNCHECKED)
    not_checked = (*offline, _SAMPLE_ONLY, _TIMELINE_UNCHECKED)
    return Assessment(verification, "float32", _guarantee(verification, method, on_chain), not_checked)


def _guarantee(verification: Verification, method: str, on_chain: bool) -> str:
    if verification.verdict != VERIFIED:
        return "This result is not verified. The receipt does not show that it was computed as ordered."
    return method if on_chain else "The signatures show who approved the work, but not that they were its jurors."


def _paid_units(receipt: dict[str, Any], contracts: Sequence[Settled]) -> Iterator[PaidUnits]:
    first_unit = receipt["stages"][0]["first_unit"] if "stages" in receipt else 0
    if first_unit:
        yield PaidUnits("unknown", 0, first_unit)
    for settlement in contracts:
        for basis, units in _payments(settlement):
            yield PaidUnits(basis, first_unit, units)
            first_unit += units


def _payments(settlement: Settled) -> Iterator[tuple[Basis, int]]:
    """Yield the basis and the units of each payment of a contract."""
    contract = settlement.contract
    if settlement.evidence.answered:
        yield "no jury", contract.units
    elif isinstance(settlement, receipt5.Settled):
        for instalment in settlement.instalments:
            # A claim that ends a job early may be charged for more units than it has.
            is_training = settlement.award.announce.kind == "train"
            units = instalment.claim.units if instalment.claim.fault or is_training else instalment.claim.charged
            if isinstance(instalment.evidence, receipt6.AcceptedClaim):
                yield "buyer", units
            else:
                yield "jurors" if instalment.signers else "no jury", units
    elif contract.status in ("CARRIED", "PAID"):
        yield "jurors" if contract.right else "buyer", contract.units


def _worker_signed_result(settlement: Settled) -> bool:
    """Return whether the worker signed the result's hash. Raises LocalError if a signature is present and wrong."""
    assert settlement.claim is not None
    fields = msgspec.msgpack.decode(settlement.evidence.file)
    report = fields.get("report")
    signature = fields.get("report_signature")
    if not isinstance(report, bytes) or not isinstance(signature, bytes):
        return False
    contract = settlement.contract
    message = receipt3.report_statement(settlement.network.genesis, contract.job, settlement.claim.result, report)
    if not verify(contract.worker, message, signature):
        fix = "do not rely on this receipt unless --on-chain confirms it"
        raise LocalError("is not the result that the worker signed", field="receipt.result", fix=fix)
    return True


def _not_checked(receipt: dict[str, Any], contracts: Sequence[Settled], on_chain: bool) -> Iterator[str]:
    has_approvals = any(settlement.contract.right for settlement in contracts)
    is_response = bool(contracts[-1].evidence.answered)
    if not on_chain:
        if has_approvals:
            yield _SIGNERS_UNCHECKED
        yield _PAYMENTS_UNCHECKED
        if named_failures(receipt):
            yield "the failed claims, which are the buyer's own statement (use --on-chain)"
    elif is_response and not names_payment(receipt):
        yield "that the worker has collected the payment for this response"
    if extra_claims := sum(map(_unpaid_claim_count, contracts)):
        count = f"{extra_claims} repeated claim{'s' * (extra_claims > 1)}"
        yield f"that {count} kept the drawn steps, which the Solana program enforces only since release 0.5.0"
    for number, stage in enumerate(receipt.get("stages", ()), 1):
        if not stage["chained"]:
            yield f"the checkpoint from which stage {number} started"
    if any(map(receipt6.accepted_instalments, contracts)):
        yield "how worker and treasury shared the price of accepted claims; the receipt has the worker's least share"
    if has_approvals:
        yield _SAMPLE_ONLY
    if not is_response:
        yield "whether the buyer left out other bids, or other attempts at this job"
    yield _TIMELINE_UNCHECKED + (", apart from the payment" if on_chain and names_payment(receipt) else "")


def _unpaid_claim_count(settlement: Settled) -> int:
    """Count the claim numbers that the paid claims skip. Each belongs to a claim that was made again."""
    if not isinstance(settlement, receipt5.Settled) or not settlement.instalments:
        return 0
    return settlement.instalments[-1].evidence.number - len(settlement.instalments)
