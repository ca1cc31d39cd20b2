"""The instructions of the Solana program, as plain values. Those in one transaction take effect atomically.

An instruction about a contract that is sent twice, or late, is refused and changes nothing.
"""

from __future__ import annotations

from dataclasses import dataclass

from ..units import JobId, Lamports, MicroCyx, NodeId
from .accounts import Terms

Signatures = tuple[tuple[NodeId, bytes], ...]  # pairs of a signer and its 64-byte signature


@dataclass(frozen=True, slots=True)
class Deposit:
    """Moves funds from the signer's wallet into its escrow account, which is created if necessary."""

    amount: MicroCyx
    lamports: Lamports


@dataclass(frozen=True, slots=True)
class Withdraw:
    """Moves funds from the signer's escrow account into its wallet. The account's rent cannot be withdrawn."""

    amount: MicroCyx
    lamports: Lamports


@dataclass(frozen=True, slots=True)
class Stake:
    """Stakes part of the signer's escrow balance. A negative amount unstakes."""

    amount: int


@dataclass(frozen=True, slots=True)
class CheckIn:
    """Registers the signer as a juror of a pool for `Waits.check_in`. A `memory_mb` of 0 ends the registration."""

    pool: bytes
    memory_mb: int


@dataclass(frozen=True, slots=True)
class Start:
    """Starts a contract with the signer as its worker. `award` is the buyer's signature over `terms`."""

    requester: NodeId
    terms: Terms
    award: bytes


@dataclass(frozen=True, slots=True)
class CancelAwards:
    """Voids all awards that the buyer has signed for a job number. It is refused once a contract has started."""

    number: int


@dataclass(frozen=True, slots=True)
class Claim:
    """The worker commits to the next `units` and locks a deposit.

    An open claim that has a jury may be repeated with the same `units` and `digest`. It then loses its deposit, keeps
    its drawn units, and gets a new jury. `number` must be the contract's next, so that no transaction counts twice.
    """

    job: JobId
    number: int
    units: int
    digest: bytes  # sha256 of the ClaimFile


@dataclass(frozen=True, slots=True)
class Seat:
    """Selects the open claim's jury. This works only while SlotHashes still holds the claim's slot."""

    job: JobId


@dataclass(frozen=True, slots=True)
class Judge:
    """The worker submits the approvals of exactly a majority of the jury. They pay the open claim."""

    job: JobId
    signatures: Signatures


@dataclass(frozen=True, slots=True)
class Accept:
    """The worker submits the buyer's signature, which pays for the contract's first `units`.

    If an open claim ends at that unit, its digest becomes the result. The claim may be in the same transaction.
    """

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
