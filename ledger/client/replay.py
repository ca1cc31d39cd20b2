"""Replays a contract's history with the program's arithmetic, to find each instruction's effect and payments."""

from __future__ import annotations

import struct
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field, replace

from ...protocol.contract.accounts import Config, Contract, OpenClaim
from ...protocol.contract.draw import SIGNERS_MAX
from ...protocol.contract.money import claim_price, deposit, payments
from ...protocol.contract.statements import TERMS, job_id
from ...protocol.errors import RemoteError
from ...protocol.units import MicroCyx, NodeId
from ..contracts import instructions as opcodes
from ..contracts.layout import decode_terms
from ..legacy import former_history
from ..runtime.calls import ProgramCall

TERMS_AT = 4  # offset of the terms in the data of `start`
CLAIM_DATA = struct.Struct("<8xII32s")
ACCEPT_DATA = struct.Struct("<4xI")


@dataclass(frozen=True, slots=True)
class ReplayedInstruction:
    """The effect of one instruction.

    `paid` maps each recipient to its share of `price`. A worker's negative share is taken from its stake.
    """

    contract: Contract  # the state after the instruction, without the open claim's jury
    price: int = 0
    paid: Counter[NodeId] = field(default_factory=Counter)
    lost_deposit: int = 0
    new_deposit: int = 0


def started_by(call: ProgramCall) -> Contract | None:
    """Return the contract that a `start` instruction of any release created, or None for other instructions."""
    data = call.instruction.data
    if call.tag != opcodes.START or len(data) != TERMS_AT + TERMS.size or not call.signers:
        return former_history.started_by(call)
    terms = decode_terms(data[TERMS_AT:])
    buyer = call.signers[0]
    worker = NodeId(call.instruction.account(0))
    return Contract(
        job=job_id(buyer, terms.number), requester=buyer, worker=worker, terms=terms, started_slot=call.slot
    )


def replay(calls: Sequence[ProgramCall], config: Config) -> list[ReplayedInstruction]:
    """Return the effect of each call, or an empty list unless the first call is the current program's `start`.

    Raises RemoteError if a call is malformed and so cannot have succeeded.
    """
    if not calls or calls[0].tag != opcodes.START or (contract := started_by(calls[0])) is None:
        return []
    steps = [ReplayedInstruction(contract)]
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
    if call.tag == opcodes.CLAIM:
        return _claim(contract, call, config)
    if call.tag == opcodes.JUDGE and claim is not None:
        approved = replace(contract, result=claim.digest, signers=call.signers, paid_slot=call.slot)
        return _pay(approved, claim.units, call.signers, config)
    if call.tag == opcodes.ACCEPT:
        return _accept(contract, call, config)
    if call.tag == opcodes.NOTICE:
        return ReplayedInstruction(replace(contract, notice_slot=call.slot))
    if call.tag == opcodes.CLOSE:
        closed = replace(contract, claim=None, closed=True, unpaid_claim=claim.digest if claim else b"")
        return ReplayedInstruction(closed, lost_deposit=_deposit(contract, config))
    return ReplayedInstruction(contract)


def _claim(contract: Contract, call: ProgramCall, config: Config) -> ReplayedInstruction:
    number, units, digest = CLAIM_DATA.unpack(call.instruction.data)
    next_state = replace(contract, claims=number, late_claims=contract.late_claims + bool(contract.notice_slot))
    if not contract.terms.min_jury:
        return _pay(replace(next_state, result=digest, paid_slot=call.slot), units, (), config)
    next_state = replace(
        next_state, claim=OpenClaim(number=number, units=units, digest=digest, slot=call.slot, roll_length=0)
    )
    return ReplayedInstruction(
        next_state, lost_deposit=_deposit(contract, config), new_deposit=_deposit(next_state, config)
    )


def _accept(contract: Contract, call: ProgramCall, config: Config) -> ReplayedInstruction:
    """Replay a buyer's acceptance. The jurors' fees for an open claim go to the treasury instead."""
    claim = contract.claim
    units = ACCEPT_DATA.unpack(call.instruction.data)[0] - contract.paid_units
    if claim is None:
        return _pay(contract, units, (), config)
    if units == claim.units:
        contract = replace(contract, result=claim.digest, signers=())
    return _pay(replace(contract, paid_slot=call.slot), units, (config.treasury,) * SIGNERS_MAX, config)


def _pay(contract: Contract, units: int, signers: Sequence[NodeId], config: Config) -> ReplayedInstruction:
    price = claim_price(contract.terms, contract.paid_units, units)
    next_state = replace(
        contract, paid_units=contract.paid_units + units, spent=MicroCyx(contract.spent + price), claim=None
    )
    return ReplayedInstruction(
        next_state, price, payments(price, contract.terms.fee, contract.worker, signers, config.treasury)
    )


def _deposit(contract: Contract, config: Config) -> int:
    if contract.claim is None:
        return 0
    return deposit(contract.terms, claim_price(contract.terms, contract.paid_units, contract.claim.units), config)
