"""How a contract's claims follow from one another: each instalment is the order, continued from the last paid state."""

from __future__ import annotations

from collections.abc import Sequence
from hashlib import sha256

import msgspec
from msgspec import UNSET

from ...protocol.causes import cause_of
from ...protocol.contract.accounts import NO_DIGEST, Contract, Terms
from ...protocol.contract.money import closing_charge
from ...protocol.contract.pools import pool_for
from ...protocol.contract.statements import approval_message, model_pool
from ...protocol.envelope import codec
from ...protocol.envelope.identity import verify
from ...protocol.errors import RemoteError
from ...protocol.evidence.replies import billable_units
from ...protocol.limits.deal import CLAIM_MAX_BYTES
from ...protocol.messages.deal import Approval, ApprovedClaim, ClaimFile
from ...protocol.order import (
    AnswerOrder,
    AnyOrder,
    ConversationOrder,
    PredictOrder,
    ProgramOrder,
    TrainOrder,
    continued,
)
from ...protocol.units import Buffer

ClaimedOrder = ProgramOrder | AnswerOrder


def pool_of_order(order: AnyOrder, work_mflop: int) -> bytes:
    """The one pool in which an order may be sold, given its work in all."""
    if isinstance(order, ProgramOrder):
        return pool_for(order.precision, work_mflop, order.units).id
    return model_pool(order.model)


def claimed_order(order: AnyOrder) -> ClaimedOrder:
    """The order, if claims can pay it. Raises RemoteError."""
    if isinstance(order, ConversationOrder):
        raise RemoteError("a conversation is paid by its buyer's signature, never by a claim")
    return order


def digest_of(file: bytes) -> bytes:
    """What the chain stores of an encoded ClaimFile."""
    return sha256(file).digest()


def read_claim(file: bytes) -> ClaimFile:
    """Raises RemoteError."""
    return codec.decode(file, ClaimFile, max_bytes=CLAIM_MAX_BYTES)


def is_last(order: ClaimedOrder, done_before: int, claim: ClaimFile) -> bool:
    """Whether nothing can follow this claim: the order is done, or its next unit fails."""
    return claim.fault is not UNSET or done_before + claim.units >= order.units


def checkpoint_of(order: ClaimedOrder, claim: ClaimFile) -> str:
    """The blob from which the work continues after a claim; empty if it cannot. Predictions continue their outputs."""
    return claim.result if isinstance(order, PredictOrder) else claim.state or ""


def instalment_order(order: ClaimedOrder, done: int, previous: ClaimFile | None) -> ClaimedOrder:
    """The order of the instalment after `previous`, with which `done` units are done. Raises RemoteError where nothing
    can follow."""
    if previous is None:
        return order
    state = checkpoint_of(order, previous)
    if isinstance(order, AnswerOrder) or not state or is_last(order, done - previous.units, previous):
        raise RemoteError("the paid claim leaves nothing to continue")
    return continued(order, done, state, previous.reference_entries)


def needs_state(instalment: ClaimedOrder, units: int, *, fault: bool) -> bool:
    """Whether a claim must come with its last state."""
    return isinstance(instalment, TrainOrder) and units < instalment.units and not fault


def saved_leaves(instalment: ClaimedOrder, units: int) -> list[int]:
    """The leaves whose weights a claim of so many units must come with."""
    steps = instalment.saved_steps(units=units) if isinstance(instalment, TrainOrder) else ()
    return [step - instalment.before for step in steps]


def units_charged(
    terms: Terms, paid_units: int, instalment: ClaimedOrder, units: int, result: Buffer, *, fault: bool
) -> int:
    """What the chain pays for `units` of an instalment: as many, or the weighed tokens of answers. A claim that ends
    the order before the contract's last unit also carries the rest of its fees. Raises RemoteError."""
    worked = billable_units(instalment, units, result)
    ends_early = fault or (isinstance(instalment, AnswerOrder) and units == instalment.units)
    return closing_charge(terms, paid_units, worked) if ends_early else worked


def valid_approvals(network: tuple[bytes, bytes], contract: Contract, claim: ApprovedClaim) -> tuple[Approval, ...]:
    """Those of a claim's approvals whose signatures hold, one for each juror. Raises RemoteError."""
    message = approval_message(*network, contract, claim.number, read_claim(claim.file).charged, digest_of(claim.file))
    return tuple({one.juror: one for one in claim.approvals if verify(one.juror, message, one.signature)}.values())


def encode_history(claims: Sequence[ApprovedClaim]) -> bytes:
    return msgspec.msgpack.encode(claims)


def read_history(data: Buffer, last_digest: bytes) -> tuple[ApprovedClaim, ...]:
    """The claims in a history blob, if they form a chain from the contract's first claim to the one with this digest.
    Raises RemoteError."""
    try:
        claims = msgspec.msgpack.decode(data, type=tuple[ApprovedClaim, ...]) if len(data) else ()
    except (msgspec.MsgspecError, ValueError) as error:
        raise RemoteError(f"the history of claims cannot be read: {cause_of(error, 200)}") from None
    digest = NO_DIGEST
    for claim in claims:
        if (read_claim(claim.file).previous or NO_DIGEST) != digest:
            raise RemoteError(f"claim {claim.number} of the history does not continue the one before it")
        digest = digest_of(claim.file)
    if digest != last_digest:
        raise RemoteError("the history does not lead to the last paid claim")
    return claims
