"""The accounts of the Solana program as plain values. The adapter in `ledger` turns them into bytes.

Every buyer and node has a purse (its escrow account). Jurors are drawn from a pool's Roll (its juror registry). A
contract binds one buyer and one worker. Times are slots, so a chain that stands still moves no deadline. Money is
micro-CYX.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from ..units import JobId, MicroCyx, NodeId

NUMBERS_KEPT = 64
NO_DIGEST = bytes(32)


@dataclass(frozen=True, slots=True)
class Waits:
    """The network's timeouts, in slots."""

    notice: int = 1_500  # time for the worker's last claim, after a notice or a paid claim: 10 minutes
    judging: int = 4_500  # minimum judging time of a claim: 30 minutes
    check_in: int = 9_000  # validity of a juror's registration: 1 hour
    place_kept: int = 648_000  # time until an expired registration frees its stake and its entry: 3 days


@dataclass(frozen=True, slots=True)
class Config:
    """The program's single configuration account. The treasury never buys, sells or judges."""

    mint: bytes
    treasury: NodeId
    genesis: bytes
    place_stake: MicroCyx  # the stake that a key's juror registrations lock together
    waits: Waits
    deposit_divisor: int = 3  # a claim's deposit is its price divided by this, plus four fees
    former_verdict_slots: int = field(default=0, compare=False)  # as a release before 0.4.0 stored it; no rule uses it


@dataclass(frozen=True, slots=True)
class Purse:
    """The escrow account of one key.

    `done` and `failed` are its track record: the total prices of its paid and of its failed claims.
    """

    owner: NodeId
    balance: MicroCyx
    stake: MicroCyx
    at_risk: MicroCyx  # the part of the stake that is the deposit of open claims
    free_stake: MicroCyx  # the stake that neither deposits nor registrations lock, when the account was read
    done: MicroCyx
    failed: MicroCyx
    newest_number: int  # highest job number used so far; they begin with 1
    lamports: int  # the balance above the rent, which pays for contracts and for workers' transactions
    used: int = field(default=0, compare=False)  # a bit for each of the last 64 job numbers, the newest lowest

    def has_used(self, number: int) -> bool | None:
        """Return whether a contract with this job number has started, or None if the number is too old to tell."""
        age = self.newest_number - number
        return None if age >= NUMBERS_KEPT else age >= 0 and bool(self.used >> age & 1)


@dataclass(frozen=True, slots=True)
class Registration:
    """A juror's entry in a registry, valid for claims made after slot `since` and up to slot `until`.

    Its index in the registry never changes.
    """

    key: NodeId
    since: int
    until: int
    memory_mb: int


@dataclass(frozen=True, slots=True)
class JurorRegistry:
    """The juror registry of a pool. `pool` is the hash of its name (`pool_ids.pool_id`)."""

    pool: bytes
    places: tuple[Registration, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Terms:
    """The terms of a contract, which the buyer signs with the award and the program stores."""

    number: int
    pool: bytes
    spec_hash: bytes
    price: MicroCyx  # total for all units, including the jurors' fees
    fee: MicroCyx  # per juror and claim
    units: int
    instalment: int  # maximum units per claim; 0 for a conversation, which is paid by the buyer's signatures
    memory_mb: int  # the memory that a juror needs
    min_jury: int  # minimum jury size; with 0, claims are paid unverified
    quorum: int = 0  # approvals that suffice without a majority; nonzero only in contracts that release 0.4.0 started
    judging_slots: int  # time after a claim until the buyer may close the contract
    last_slot: int  # the last slot in which the contract can start

    # The program stores the remaining fields without using them. They determine the fee: see `pricing.min_fee`.
    work_price: MicroCyx  # the price that was bid, before the jurors' fees
    work_slots: int  # the time that was bid for all units
    judged_mflop: int  # a juror's computation per claim
    fetch_mb: int  # a juror's download per claim


@dataclass(frozen=True, slots=True, kw_only=True)
class OpenClaim:
    """A claim that awaits payment. `jury` is empty until it is selected, and so is `seed` unless it is a repeat."""

    number: int  # position among the contract's claims, from 1
    units: int  # the units claimed in addition to those already paid
    digest: bytes  # sha256 of its ClaimFile
    slot: int  # the slot of the claim, whose hash selects the jury
    roll_length: int  # the length of the juror registry at that slot
    seed: bytes = b""  # selects the units to verify
    jury: tuple[NodeId, ...] = ()
    reserved: tuple[int, ...] = ()  # until a jury is selected: registry entries that stay eligible even if they change


@dataclass(frozen=True, slots=True, kw_only=True)
class Contract:
    """One contract. Its account stays after it is closed, until the buyer takes the rent back."""

    job: JobId
    requester: NodeId
    worker: NodeId
    terms: Terms
    started_slot: int
    paid_units: int = 0
    spent: MicroCyx = MicroCyx(0)  # noqa: RUF009  # the amount that the buyer has paid so far
    result: bytes = NO_DIGEST  # the digest of the last paid claim
    signers: tuple[NodeId, ...] = ()  # the jurors who approved the last paid claim, and hold its result
    paid_slot: int = 0  # the slot of the last payment
    claims: int = 0  # the number of claims so far
    claim: OpenClaim | None = None
    notice_slot: int = 0  # 0 before the buyer has given notice
    late_claims: int = 0  # the number of claims after the notice
    closed: bool = False
    unpaid_claim: bytes = b""  # the digest of the claim that was still open when the contract closed


@dataclass(frozen=True, slots=True)
class Payment:
    """A transaction that paid a contract's worker. `unix_s` is None if the RPC server does not know its time."""

    signature: str
    slot: int
    unix_s: int | None


@dataclass(frozen=True, slots=True)
class Wallet:
    """The funds of an address outside the program: lamports, and micro-CYX in its associated token account."""

    lamports: int
    micro_cyx: MicroCyx
