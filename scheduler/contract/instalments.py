"""The rules that link a contract's claims. Each instalment continues the order from the last paid state."""

from __future__ import annotations

from collections.abc import Sequence
from hashlib import sha256

import msgspec
from msgspec import UNSET, UnsetType

from ...protocol.causes import cause_of
from ...protocol.contract.accounts import NO_DIGEST, Contract, Terms
from ...protocol.contract.money import break_even_units, closing_charge
from ...protocol.contract.pools import pool_for
from ...protocol.contract.statements import acceptance_message, approval_message
from ...protocol.early_stopping import Plateau
from ...protocol.envelope import codec
from ...protocol.envelope.identity import verify
from ...protocol.errors import RemoteError
from ...protocol.evidence.replies import billable_units
from ...protocol.job_kinds import traits
from ...protocol.limits.deal import CLAIM_MAX_BYTES
from ...protocol.messages.deal import Approval, ApprovedClaim, ClaimFile
from ...protocol.order import (
    AnswerOrder,
    AnyOrder,
    ClaimedOrder,
    PredictOrder,
    ProgramOrder,
    SlotOrder,
    TrainOrder,
    continued,
)
from ...protocol.pool_ids import inference_pool, model_pool
from ...protocol.units import Buffer


def pool_of_order(order: AnyOrder, work_mflop: int) -> bytes:
    """Return the only pool in which an order may be sold, given its total work."""
    if isinstance(order, ProgramOrder):
        return pool_for(order.precision, work_mflop, order.units).id
    if isinstance(order, SlotOrder):
        return traits(order.kind).pool
    return inference_pool(order.model, order.engine) if isinstance(order, AnswerOrder) else model_pool(order.model)


def claimed_order(order: AnyOrder) -> ClaimedOrder:
    """Return `order` if it is of a kind that is paid by claims, and raise RemoteError otherwise."""
    if not isinstance(order, ClaimedOrder):
        raise RemoteError("a conversation is paid by its buyer's signature, never by a claim")
    return order


def digest_of(file: bytes) -> bytes:
    """Return the digest under which the chain stores an encoded ClaimFile."""
    return sha256(file).digest()


def read_claim(file: bytes) -> ClaimFile:
    """Decode a ClaimFile. Raise RemoteError if it is malformed."""
    return codec.decode(file, ClaimFile, max_bytes=CLAIM_MAX_BYTES)


def is_last(order: ClaimedOrder, done_before: int, claim: ClaimFile) -> bool:
    """Return whether this is the final claim: the order is complete, has stopped early, or its next unit fails."""
    units = done_before + claim.units
    return claim.fault is not UNSET or units >= order.units or stops_early(order, units, claim.plateau)


def stops_early(order: AnyOrder, units: int, plateau: Plateau | UnsetType) -> bool:
    """Return whether `patience` ends an order after its first `units`."""
    return isinstance(order, TrainOrder) and order.stops_early(plateau, order.before + units)


def checkpoint_of(order: ClaimedOrder, claim: ClaimFile) -> str:
    """Return the CID from which the work resumes after a claim, or an empty string if there is none.

    A prediction job resumes from its outputs so far.
    """
    return claim.result if isinstance(order, PredictOrder) else claim.state or ""


def instalment_order(order: ClaimedOrder, done: int, previous: ClaimFile | None) -> ClaimedOrder:
    """Return the order for the instalment that follows the claim `previous`, after `done` units in total.

    Raises RemoteError if nothing can follow that claim.
    """
    if previous is None:
        return order
    state = checkpoint_of(order, previous)
    if not isinstance(order, ProgramOrder) or not state or is_last(order, done - previous.units, previous):
        raise RemoteError("the paid claim leaves nothing to continue")
    return continued(order, done, state, previous.reference_entries, previous.plateau)


def needs_state(instalment: ClaimedOrder, units: int, *, ends_order: bool) -> bool:
    """Return whether a claim must include its final training state. It `ends_order` by a fault or by `patience`."""
    return isinstance(instalment, TrainOrder) and units < instalment.units and not ends_order


def saved_leaves(instalment: ClaimedOrder, units: int) -> list[int]:
    """Return the Merkle leaves whose weights a claim of `units` units must include as checkpoints."""
    steps = instalment.saved_steps(units=units) if isinstance(instalment, TrainOrder) else ()
    return [step - instalment.before for step in steps]


def units_charged(
    terms: Terms, paid_units: int, instalment: ClaimedOrder, units: int, result: Buffer, *, fault: bool
) -> int:
    """Return the units to bill for `units` of work, which for an inference job are its billable tokens.

    A claim that ends the order before the contract's last unit also includes the rest of its jurors' fees. Raises
    RemoteError if the result is malformed.
    """
    billable = billable_units(instalment, units, result)
    ends_early = fault or (isinstance(instalment, AnswerOrder) and units == instalment.units)
    return closing_charge(terms, paid_units, billable) if ends_early else billable


def early_stop_charge_max(terms: Terms, paid_units: int, units: int) -> int:
    """Return the most units that may be billed for a last claim of `units` that `patience` has ended.

    A claim that would not pay its jurors may be rounded up until it does, but no further. Jurors cannot verify the
    validation loss, so the stop must not earn a worker more than that.
    """
    return max(units, min(break_even_units(terms), terms.units - paid_units))


def valid_approvals(network: tuple[bytes, bytes], contract: Contract, claim: ApprovedClaim) -> tuple[Approval, ...]:
    """Return a claim's correctly signed approvals, one per juror. Raise RemoteError if its file is malformed."""
    message = approval_message(*network, contract, claim.number, read_claim(claim.file).charged, digest_of(claim.file))
    return tuple(
        {
            approval.juror: approval
            for approval in claim.approvals
            if verify(approval.juror, message, approval.signature)
        }.values()
    )


def is_accepted(network: tuple[bytes, bytes], contract: Contract, claim: ApprovedClaim, units: int) -> bool:
    """Return whether a claim has the buyer's signature for `units`, the units charged up to and including it."""
    message = acceptance_message(*network, contract, units)
    return claim.acceptance is not UNSET and verify(contract.requester, message, claim.acceptance)


def encode_history(claims: Sequence[ApprovedClaim]) -> bytes:
    return msgspec.msgpack.encode(claims)


def read_history(data: Buffer, last_digest: bytes) -> tuple[ApprovedClaim, ...]:
    """Decode a history blob into its claims.

    Raises RemoteError unless they form an unbroken chain from the contract's first claim to the one with `last_digest`.
    """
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
