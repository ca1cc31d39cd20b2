"""Derives the `ClaimCheck` records of a training job from its contract and its downloaded claims."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

import structlog
from msgspec.structs import replace

from ....common.records import report_damage
from ....protocol.contract.accounts import Contract
from ....protocol.contract.draw import drawn_units
from ....protocol.errors import CyxError
from ....protocol.evidence.verification import Basis
from ....protocol.messages.deal import ApprovedClaim
from ....protocol.order import TrainOrder, decode_order
from ....protocol.units import NodeId
from ...contract import instalments
from ...contract.records import ContractStore
from ..log.checks import ClaimCheck, read_checks, write_check
from .checkpoints import PaidWork

log = structlog.get_logger()


@contextmanager
def _logging_errors() -> Iterator[None]:
    """These records are only displayed, so a full disk or a malformed claim must not end the purchase here."""
    try:
        yield
    except CyxError as error:
        log.warning("a claim's jurors are not recorded", cause=str(error))


@_logging_errors()
def record_draw(records: ContractStore, contract: Contract) -> None:
    """Store the jury and the seed of the open claim, once they are selected."""
    claim = contract.claim
    if claim is None or not claim.jury or (record := records.get(contract.job)) is None:
        return
    order = decode_order(record.order)
    if isinstance(order, TrainOrder):
        steps_before = order.before + contract.paid_units
        check = ClaimCheck(
            first_step=steps_before + 1,
            last_step=steps_before + claim.units,
            seed=claim.seed,
            jury=claim.jury,
        )
        write_check(records.chain.party.journal, contract.job, claim.digest, check)


def name_jury(records: ContractStore, contract: Contract, claim: ApprovedClaim) -> Basis:
    """Return whether a claim was approved by independent jurors, or only within its worker's home."""
    is_workers = partial(records.is_same_party, contract.worker)
    jurors = [NodeId(approval.juror) for approval in claim.approvals] or contract.signers
    if not (jurors and all(map(is_workers, jurors))):
        return "jurors"
    return "own home" if is_workers(contract.requester) else "worker's home"


@_logging_errors()
def record_payments(records: ContractStore, work: PaidWork) -> None:
    """Store who approved each newly paid claim. The chain names the signers of the last claim only."""
    order = decode_order(work.order)
    contract = work.contract
    if not isinstance(order, TrainOrder) or len(work.claims) > contract.claims:  # A padded history is not stored.
        return
    checks = read_checks(records.chain.party.journal, contract.job, report_damage)
    payments = work.payments()
    last_step = order.before
    for claim in work.claims:
        first_step = last_step + 1
        units = instalments.read_claim(claim.file).units
        last_step += units
        digest = instalments.digest_of(claim.file)
        check = checks.get(digest) or ClaimCheck(first_step=first_step, last_step=last_step)
        if check.basis is not None:
            continue
        if check.seed:
            steps = sorted(first_step + unit - 1 for unit in drawn_units(check.seed, contract.job, units))
            check = replace(check, last_step=last_step, drawn_steps=tuple(steps))
        basis: Basis = next((paid.basis for paid in payments if last_step <= paid.first_unit + paid.units), "unknown")
        if digest == contract.result:
            check = replace(check, approvers=contract.signers, is_confirmed=True)
        elif basis == "jurors":
            approvals = instalments.valid_approvals(records.chain.network, contract, claim)
            check = replace(check, approvers=tuple(approval.juror for approval in approvals))
        write_check(records.chain.party.journal, contract.job, digest, replace(check, basis=basis))
