"""Contracts that the program of releases 0.2 and 0.3 made, and their conversion (`program/contracts/convert.h`).

Such an account has the size of today's, and the parties and the pool at the same offsets. Only its version differs.
"""

from __future__ import annotations

import struct
from dataclasses import dataclass
from enum import IntEnum

from solders.instruction import Instruction
from solders.pubkey import Pubkey

from ...protocol.contract.accounts import NO_DIGEST, Config, Terms
from ...protocol.contract.statements import job_id
from ...protocol.errors import RemoteError
from ...protocol.units import NodeId
from ..contracts.instructions import CONVERT
from ..contracts.layout import (
    CONTRACT_BYTES,
    CONTRACT_TAG,
    LAYOUT_VERSION,
    check_header,
    config_address,
    contract_address,
    first_keys,
    purse_address,
)
from ..runtime.parts import meta

FORMER_PREFIX = bytes([CONTRACT_TAG, LAYOUT_VERSION])
"""The first bytes of a former contract, for a memcmp filter at offset 0."""
FORMER_TERMS = struct.Struct("<Q32s32sQQIIIQ")
FORMER_FEES = 5  # juror fees that the buyer locked on top of the price; the worker locked equal stake
FORMER_QUORUM = 3  # approvals that paid a claim
_CONTRACT = struct.Struct("<2xBxBxBx32x32s32s108sI24xQ32s32s224x160s")


class FormerInstruction(IntEnum):
    """Retired instructions, which still appear in transaction histories."""

    INITIALISE = 0
    START = 5
    CLAIM = 6
    REDRAW = 8
    JUDGE = 9
    ACCEPT = 10
    OBJECT = 11
    FINISH = 12
    JUDGE_INCONCLUSIVE = 13
    VOTE = 14
    WITHDRAW_CLAIM = 15
    EVICT = 16


FORMER_CONTRACT_AT: dict[int, int] = {
    instruction: int(instruction.name not in ("JUDGE", "FINISH", "EVICT"))
    for instruction in FormerInstruction
    if instruction.name != "INITIALISE"
}
"""The index of the contract among each retired instruction's accounts."""


class FormerState(IntEnum):
    """The states of a contract in the former program."""

    WORKING = 1
    CLAIMED = 2
    CARRIED = 3  # approved by its jury
    OBJECTED = 4
    PAID = 5  # accepted by its buyer
    UPHELD = 6  # approved again after an objection
    FALSE = 7
    OVERLOOKED = 8
    GIVEN_UP = 9
    INCONCLUSIVE = 10
    DISMISSED = 11  # the objection was inconclusive
    WITHHELD = 12
    WITHDRAWN = 13


@dataclass(frozen=True, slots=True, kw_only=True)
class FormerContract:
    """The fields of a former contract that conversion needs. `terms` are as `decode_former_terms` reads them."""

    requester: NodeId
    worker: NodeId
    terms: Terms
    state: FormerState = FormerState.WORKING
    claimed: bool = False
    seated: bool = False  # whether a jury was ever drawn
    units: int = 0  # claimed, or accepted
    digest: bytes = NO_DIGEST
    approvers: tuple[NodeId, ...] = ()
    bond: int = 0  # the buyer's bond for an objection, or the worker's penalty for a withdrawn claim

    @property
    def approved(self) -> bool:
        """Whether conversion pays the claim. An objected claim is paid only if it had reached a quorum."""
        if self.state is FormerState.OBJECTED:
            return len(self.approvers) >= FORMER_QUORUM
        return self.state in (FormerState.CARRIED, FormerState.PAID, FormerState.UPHELD, FormerState.DISMISSED)


def is_former(data: bytes) -> bool:
    """Return whether an account of the program is a contract that still has to be converted."""
    return len(data) == CONTRACT_BYTES and data.startswith(FORMER_PREFIX)


def decode_former_terms(data: bytes) -> Terms:
    """Decode the 108 bytes of former terms as current `Terms`, without a judging time. The price includes all fees."""
    number, pool, spec_hash, price, fee, units, memory_mb, slots, last_slot = FORMER_TERMS.unpack(data)
    return Terms(
        number=number,
        pool=pool,
        spec_hash=spec_hash,
        price=price + FORMER_FEES * fee,
        fee=fee,
        units=units,
        instalment=units,
        memory_mb=memory_mb,
        min_jury=FORMER_QUORUM,
        judging_slots=0,
        last_slot=last_slot,
        work_price=price,
        work_slots=slots,
        judged_mflop=0,
        fetch_mb=0,
    )


def decode_former(data: bytes) -> FormerContract:
    """Decode a former contract account. Raises RemoteError if it is malformed."""
    check_header("Contract", data, CONTRACT_BYTES, CONTRACT_TAG)
    state, draw, approvals, requester, worker, terms_data, units, bond, digest, seed, approvers = _CONTRACT.unpack(data)
    terms = decode_former_terms(terms_data)
    if state not in tuple(FormerState) or approvals > FORMER_FEES or not 0 < terms.units >= units:
        raise RemoteError("Contract account of an earlier release is in an unknown state")
    return FormerContract(
        requester=requester,
        worker=worker,
        terms=terms,
        state=FormerState(state),
        claimed=draw > 0,
        seated=any(seed),
        units=units,
        digest=digest,
        approvers=first_keys(approvers, approvals),
        bond=bond,
    )


def convert(program: Pubkey, config: Config, data: bytes) -> Instruction:
    """Build the instruction that settles the former contract with this account data. It needs no signer."""
    former = decode_former(data)
    owners = (former.requester, former.worker, config.treasury, *(former.approvers if former.approved else ()))
    accounts = [
        meta(contract_address(program, job_id(former.requester, former.terms.number)), writable=True),
        meta(config_address(program)),
        *(meta(purse_address(program, owner), writable=True) for owner in owners),
    ]
    return Instruction(program, bytes([CONVERT]), accounts)
