"""What each instruction did to a contract, and whom it paid: the program's arithmetic over a contract's history."""

from __future__ import annotations

import struct
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field, replace

from ...protocol.contract.accounts import Config, Contract, OpenClaim
from ...protocol.contract.draw import SIGNERS_MAX, majority
from ...protocol.contract.money import claim_price, deposit, payments, worker_pay
from ...protocol.contract.statements import TERMS, job_id
from ...protocol.errors import RemoteError
from ...protocol.units import MicroCyx, NodeId
from ..contracts import instructions as ours
from ..contracts.layout import decode_terms
from ..legacy import former_history
from ..runtime.calls import ProgramCall

TERMS_AT = 4  # in the data of `start`
CLAIM_DATA = struct.Struct("<8xII32s")
ACCEPT_DATA = struct.Struct("<4xI")
_SEATED = b"?"  # in place of the seed: no transaction tells it, nor the jury


@dataclass(frozen=True, slots=True)
class ReplayedInstruction:
    """One instruction. `paid` says who got what of `price`; a worker's negative share comes out of its stake."""

    contract: Contract  # afterwards, without the open claim's jury
    price: int = 0
    paid: Counter[NodeId] = field(default_factory=Counter)
    lost_deposit: int = 0
    new_deposit: int = 0
    known: bool = True  # False if the shares of worker and treasury depend on the size of the jury


def started_by(call: ProgramCall) -> Contract | None:
    """The contract that a `start` of any release made; None for another instruction."""
    data = call.instruction.data
    if call.tag != ours.START or len(data) != TERMS_AT + TERMS.size or not call.signers:
        return former_history.started_by(call)
    terms = decode_terms(data[TERMS_AT:])
    buyer = call.signers[0]
    worker = NodeId(call.instruction.account(0))
    return Contract(
        job=job_id(buyer, terms.number), requester=buyer, worker=worker, terms=terms, started_slot=call.slot
    )


def replay(calls: Sequence[ProgramCall], config: Config) -> list[ReplayedInstruction]:
    """One step for each call; none unless the first is today's `start`. RemoteError if they cannot have succeeded."""
    if not calls or calls[0].tag != ours.START or (started := started_by(calls[0])) is None:
        return []
    steps = [ReplayedInstruction(started)]
    for call in calls[1:]:
        try:
            steps.append(_step(steps[-1].contract, call, config))
        except (struct.error, ZeroDivisionError):
            raise RemoteError(
                f"the RPC server says that the malformed transaction {call.transaction} succeeded"
            ) from None
    return steps


def _step(contract: Contract, call: ProgramCall, config: Config) -> ReplayedInstruction:
    claim = contract.claim
    if call.tag == ours.CLAIM:
        return _claim(contract, call, config)
    if call.tag == ours.SEAT and claim is not None:
        return ReplayedInstruction(replace(contract, claim=replace(claim, seed=_SEATED)))
    if call.tag == ours.JUDGE and claim is not None:
        approved = replace(contract, result=claim.digest, signers=call.signers, paid_slot=call.slot)
        return _pay(approved, claim.units, call.signers, config)
    if call.tag == ours.ACCEPT:
        return _accept(contract, call, config)
    if call.tag == ours.NOTICE:
        return ReplayedInstruction(replace(contract, notice_slot=call.slot))
    if call.tag == ours.CLOSE:
        return ReplayedInstruction(replace(contract, claim=None, closed=True), lost_deposit=_deposit(contract, config))
    return ReplayedInstruction(contract)


def _claim(contract: Contract, call: ProgramCall, config: Config) -> ReplayedInstruction:
    number, units, digest = CLAIM_DATA.unpack(call.instruction.data)
    after = replace(contract, claims=number, late_claims=contract.late_claims + bool(contract.notice_slot))
    if not contract.terms.min_jury:
        return _pay(replace(after, result=digest, paid_slot=call.slot), units, (), config)
    after = replace(after, claim=OpenClaim(number=number, units=units, digest=digest, slot=call.slot, roll_length=0))
    return ReplayedInstruction(after, lost_deposit=_deposit(contract, config), new_deposit=_deposit(after, config))


def _accept(contract: Contract, call: ProgramCall, config: Config) -> ReplayedInstruction:
    """The treasury gets the fees of an open claim in place of its jurors."""
    claim = contract.claim
    terms = contract.terms
    units = ACCEPT_DATA.unpack(call.instruction.data)[0] - contract.paid_units
    if claim is None:
        return _pay(contract, units, (), config)
    if units == claim.units:
        contract = replace(contract, result=claim.digest, signers=())
    step = _pay(replace(contract, paid_slot=call.slot), units, (config.treasury,) * SIGNERS_MAX, config)
    fewest = majority(terms.min_jury) if claim.seed else SIGNERS_MAX
    return replace(step, known=worker_pay(step.price, fewest * terms.fee) == step.paid[contract.worker])


def _pay(contract: Contract, units: int, signers: Sequence[NodeId], config: Config) -> ReplayedInstruction:
    price = claim_price(contract.terms, contract.paid_units, units)
    after = replace(
        contract, paid_units=contract.paid_units + units, spent=MicroCyx(contract.spent + price), claim=None
    )
    return ReplayedInstruction(
        after, price, payments(price, contract.terms.fee, contract.worker, signers, config.treasury)
    )


def _deposit(contract: Contract, config: Config) -> int:
    if contract.claim is None:
        return 0
    return deposit(contract.terms, claim_price(contract.terms, contract.paid_units, contract.claim.units), config)
