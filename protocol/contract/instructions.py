"""The life of a contract on the chain, and the Solana program's instructions as plain values.

A buyer cannot pay in advance, or the worker could leave with the money. It cannot pay afterwards either, or it could
leave with the result. So the program holds the price, and pays it out in instalments. For each one, the worker commits
to its result and locks a deposit. Only then does the chain draw the jurors and the units that they check, so the worker
cannot know which units it could fake.

    Start -> working --Claim--> claimed --Seat--> seated --Judge--> working
                                   ^                |
                                   '-----Claim------'  a repeat, which costs the deposit

    working, claimed or seated --Close--> closed --Release--> the account is deleted

`Contract` has no field for these states. It is claimed while it has a `claim`, and seated once that has a `jury`.

For example, a contract has 300 units for 90 CYX, instalments of 100 units, and a juror's fee of 0.5 CYX. A claim then
has a price of 30 CYX and a deposit of 12: a third of that price, and four fees (see `money.py`). The first claim is
approved, and the second is rejected. The table shows each balance's change in CYX, and the worker's includes its stake.

                            buyer  contract  worker  jurors  treasury
    Start                     -90       +90
    Claim, Seat                                                        12 CYX of the worker's stake are locked.
    Judge, by 4 of 7 jurors             -30     +27      +2        +1  The deposit is free again.
    Claim, Seat                                                        The deposit is locked again.
    Close                     +60       -60     -12               +12

A rejection never reaches the chain. A claim fails by staying unpaid until the contract closes, whatever the cause.

The worker may close at any time. The buyer must first send `Notice`, and wait for a last claim and its judging time, so
that it cannot cancel to get work for free. With `Accept`, the buyer's signature pays in place of a jury's, which is how
a conversation is paid. If the terms ask for no jury, `Claim` pays immediately and locks no deposit.

The instructions of one transaction take effect atomically. One about a contract that is sent twice, or late, is refused
and changes nothing. `ledger/program/contracts.c` enforces these rules, and docs/internals/contracts.md lists them all.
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
    """Starts a contract with the signer as its worker. `requester` is the buyer, and `award` its signature."""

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
