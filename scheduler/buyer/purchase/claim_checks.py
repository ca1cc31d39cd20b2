"""Derives the `ClaimCheck` records of a training job from its contract and its downloaded claims."""

from __future__ import annotations

import structlog
from msgspec.structs import replace

from ....protocol.contract.accounts import Contract
from ....protocol.contract.draw import drawn_units
from ....protocol.errors import LocalError
from ....protocol.order import TrainOrder, decode_order
from ...contract import instalments
from ...contract.records import ContractStore
from ..log.checks import ClaimCheck, read_checks, write_check
from .checkpoints import PaidWork

log = structlog.get_logger()


def record_draw(records: ContractStore, contract: Contract) -> None:
    """Store the jury and the seed of the open claim, once they are selected."""
    claim = contract.claim
    if claim is None or not claim.jury:
        return
    order = decode_order(records.of(contract.job).order)
    if isinstance(order, TrainOrder):
        steps_before = order.before + contract.paid_units
        check = ClaimCheck(
            first_step=steps_before + 1,
            last_step=steps_before + claim.units,
            seed=claim.seed,
            jury=claim.jury,
        )
        _store(records, contract, claim.digest, check)


def record_payments(records: ContractStore, work: PaidWork) -> None:
    """Store who approved each newly paid claim. The chain names the signers of the last claim only."""
    order = decode_order(work.order)
    if not isinstance(order, TrainOrder):
        return
    contract = work.contract
    checks = read_checks(records.chain.party.journal, contract.job)
    payments = work.payments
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
        basis = next(paid.basis for paid in payments if last_step <= paid.first_unit + paid.units)
        if digest == contract.result:
            check = replace(check, approvers=contract.signers, is_confirmed=True)
        elif basis == "jurors":
            approvals = instalments.valid_approvals(records.chain.network, contract, claim)
            check = replace(check, approvers=tuple(approval.juror for approval in approvals))
        _store(records, contract, digest, replace(check, basis=basis))


def _store(records: ContractStore, contract: Contract, digest: bytes, check: ClaimCheck) -> None:
    try:
        write_check(records.chain.party.journal, contract.job, digest, check)
    except LocalError as error:  # A full disk must not end a job that is being paid for.
        log.warning("a claim's jurors are not recorded", cause=str(error))
