"""What can be asked of the program, as plain values. Several may go in one transaction, and then all happen or none.

A deadline ends nothing: it permits anybody to send `Finish`. Sent twice, late, or after the end, each instruction finds
another state or no account, and changes nothing.
"""

from __future__ import annotations

from dataclasses import dataclass

from ..units import JobId, Lamports, MicroCyx, NodeId
from .accounts import Terms, Vote
from .statements import Kind

Signatures = tuple[tuple[NodeId, bytes], ...]  # who signed, and the 64 bytes


@dataclass(frozen=True, slots=True)
class Deposit:
    """From the signer's wallet into its purse, which is made if it does not exist."""

    amount: MicroCyx
    lamports: Lamports


@dataclass(frozen=True, slots=True)
class Withdraw:
    """From the signer's purse into its wallet. The rent stays."""

    amount: MicroCyx
    lamports: Lamports


@dataclass(frozen=True, slots=True)
class Stake:
    """Between balance and stake of the signer's purse: a negative amount comes out."""

    amount: int


@dataclass(frozen=True, slots=True)
class CheckIn:
    """The signer can judge claims of this pool for the next 24 hours; with no memory, not any more."""

    pool: bytes
    memory_mb: int


@dataclass(frozen=True, slots=True)
class Start:
    """The signer works for `requester` under `terms`, whose `award` signature it holds."""

    requester: NodeId
    terms: Terms
    award: bytes


@dataclass(frozen=True, slots=True)
class CancelAwards:
    """The signer, who buys, voids all awards that it has signed for this job number. Refused once one has started."""

    number: int


@dataclass(frozen=True, slots=True)
class Claim:
    """The signer has done `units`; `digest` is the sha256 of its claim's file. No units: it gives up."""

    job: JobId
    units: int
    fault: bool
    digest: bytes


@dataclass(frozen=True, slots=True)
class Seat:
    """Let the program draw the jurors, while SlotHashes still holds the noted slot."""

    job: JobId


@dataclass(frozen=True, slots=True)
class Redraw:
    """Other jurors, for whoever needs their verdict."""

    job: JobId


@dataclass(frozen=True, slots=True)
class Judge:
    """The verdict of jurors of the present draw."""

    job: JobId
    kind: Kind
    signatures: Signatures


@dataclass(frozen=True, slots=True)
class JudgeInconclusive:
    """The signer, who is the worker, shows that jurors found its claim neither right nor false. Together the signatures
    are as many as RIGHT takes; at least one is `inconclusive`."""

    job: JobId
    inconclusive: Signatures
    right: Signatures = ()


@dataclass(frozen=True, slots=True)
class CastVote:
    """The signer, a juror of an open claim, says where it stands. It replaces the juror's earlier vote."""

    job: JobId
    vote: Vote


@dataclass(frozen=True, slots=True)
class Evict:
    """End the registration with this number on the Roll: its owner was drawn for the claim and has not voted."""

    job: JobId
    place: int


@dataclass(frozen=True, slots=True)
class WithdrawClaim:
    """The signer cannot show its claim, and pays `money.withdrawal_penalty` from its balance to keep its stake."""

    job: JobId


@dataclass(frozen=True, slots=True)
class Accept:
    """The signer shows that the buyer accepts `units` of its work."""

    job: JobId
    units: int
    signature: bytes


@dataclass(frozen=True, slots=True)
class Object:
    """The signer, who buys, holds this step of a claim that jurors carried to be false. Before they did, `signatures`
    are those of jurors who have found it right so far: they answer for that as if they had carried it."""

    job: JobId
    step: int
    signatures: Signatures = ()


@dataclass(frozen=True, slots=True)
class Finish:
    """Pay, close, return the rent."""

    job: JobId


Instruction = (
    Deposit | Withdraw | Stake | CheckIn | Start | Claim | Seat | Redraw | Judge | JudgeInconclusive | Accept | Object
    | Finish | CastVote | Evict | WithdrawClaim | CancelAwards
)  # fmt: skip
