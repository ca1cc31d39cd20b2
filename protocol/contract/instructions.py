"""What can be asked of the program, as plain values. Several may go in one transaction, and then all happen or none.

An instruction about a contract that is sent twice, or late, is refused and changes nothing.
"""

from __future__ import annotations

from dataclasses import dataclass

from ..units import JobId, Lamports, MicroCyx, NodeId
from .accounts import Terms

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
    """The signer can judge claims of this pool for the next hour. With no memory, it is drawn for no later claim."""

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
    """The worker commits to the next `units` and locks a deposit. It replaces any open claim, whose deposit is lost.
    `number` must be the contract's next, so that a transaction that is sent again cannot replace its own claim."""

    job: JobId
    number: int
    units: int
    digest: bytes  # sha256 of the ClaimFile


@dataclass(frozen=True, slots=True)
class Seat:
    """Let the program draw the open claim's jury, while SlotHashes still holds the claim's slot."""

    job: JobId


@dataclass(frozen=True, slots=True)
class Judge:
    """The worker submits the approvals of exactly a majority of the jury. They pay the open claim."""

    job: JobId
    signatures: Signatures


@dataclass(frozen=True, slots=True)
class Accept:
    """The worker submits the buyer's signature, which pays for the contract's first `units`."""

    job: JobId
    units: int
    signature: bytes


@dataclass(frozen=True, slots=True)
class Notice:
    """The buyer leaves the worker one more claim, and may close the contract afterwards."""

    job: JobId


@dataclass(frozen=True, slots=True)
class Close:
    """Either party refunds what is not paid. An open claim loses its deposit."""

    job: JobId


@dataclass(frozen=True, slots=True)
class Release:
    """The buyer deletes the account of a closed contract, and gets the rent back."""

    job: JobId


Instruction = (
    Deposit | Withdraw | Stake | CheckIn | Start | CancelAwards | Claim | Seat | Judge | Accept | Notice | Close
    | Release
)  # fmt: skip
