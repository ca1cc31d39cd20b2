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

    notice: int = 1_500  # that a worker has for its last claim, after a notice and after a paid claim: 10 minutes
    judging: int = 4_500  # the least judging time of a claim: 30 minutes
    check_in: int = 9_000  # for which a juror's registration is valid: 1 hour
    place_kept: int = 648_000  # after it has expired, until its stake is free and anybody may take its entry: 3 days


@dataclass(frozen=True, slots=True)
class Config:
    """The program's one Config account. The treasury's purse buys, sells and judges nothing."""

    mint: bytes
    treasury: NodeId
    genesis: bytes
    place_stake: MicroCyx  # the stake that a key's juror registrations lock together
    waits: Waits
    deposit_divisor: int = 3  # a claim's deposit is its price divided by this, plus four fees
    former_verdict_slots: int = field(default=0, compare=False)  # as a release before 0.4.0 stored it; no rule uses it


@dataclass(frozen=True, slots=True)
class Purse:
    """What a key owns. `done` and `failed` are its track record: the prices of its paid and of its failed claims."""

    owner: NodeId
    balance: MicroCyx
    stake: MicroCyx
    at_risk: MicroCyx  # the part of the stake that is the deposit of open claims
    free_stake: MicroCyx  # what neither deposits nor registrations lock, at the slot of reading
    done: MicroCyx
    failed: MicroCyx
    newest_number: int  # highest job number used so far; they begin with 1
    lamports: int  # beyond the rent: pays for contracts and for transactions of workers
    used: int = field(default=0, compare=False)  # a bit for each of the last 64 job numbers, the newest lowest

    def has_used(self, number: int) -> bool | None:
        """Whether a contract of this number has ever started; None for one that is too old to tell."""
        age = self.newest_number - number
        return None if age >= NUMBERS_KEPT else age >= 0 and bool(self.used >> age & 1)


@dataclass(frozen=True, slots=True)
class Registration:
    """One juror registration. It counts for claims made after slot `since`, up to slot `until`, and never moves."""

    key: NodeId
    since: int
    until: int
    memory_mb: int


@dataclass(frozen=True, slots=True)
class JurorRegistry:
    """The juror registry of a pool. `pool` is the hash of its name (`statements.pool_id`)."""

    pool: bytes
    places: tuple[Registration, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Terms:
    """What the buyer signs with an award, and the program keeps."""

    number: int
    pool: bytes
    spec_hash: bytes
    price: MicroCyx  # of all units, the jurors' fees included
    fee: MicroCyx  # of one juror for one claim
    units: int
    instalment: int  # the most units of one claim; 0 for a conversation, which only the buyer's signatures pay
    memory_mb: int  # that a juror needs
    min_jury: int  # the smallest jury that may be seated; with 0, claims are paid unverified
    quorum: int = 0  # approvals that suffice even if they are no majority of the jury; 0: a majority is needed
    judging_slots: int  # after a claim, before its buyer may close the contract
    last_slot: int  # in which the contract can start

    # The program only stores the rest. The fee follows from it: see `pricing.min_fee`.
    work_price: MicroCyx  # the bid: the price without what the fees add
    work_slots: int  # the time that was bid for all units
    judged_mflop: int  # of the units that a juror computes for one claim
    fetch_mb: int  # what a juror downloads for one claim


@dataclass(frozen=True, slots=True, kw_only=True)
class OpenClaim:
    """A claim that is neither paid nor replaced. `seed` and `jury` are empty until it is seated."""

    number: int  # among the contract's claims, from 1
    units: int  # beyond those that are paid
    digest: bytes  # sha256 of its ClaimFile
    slot: int  # in which it was made, and whose hash draws the jury
    roll_length: int
    seed: bytes = b""
    jury: tuple[NodeId, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Contract:
    """One contract. Its account stays after it is closed, until the buyer takes the rent back."""

    job: JobId
    requester: NodeId
    worker: NodeId
    terms: Terms
    started_slot: int
    paid_units: int = 0
    spent: MicroCyx = MicroCyx(0)  # noqa: RUF009  what the buyer has paid for them
    result: bytes = NO_DIGEST  # the digest of the last paid claim
    signers: tuple[NodeId, ...] = ()  # the jurors who approved it, and hold its result
    paid_slot: int = 0  # in which it was paid
    claims: int = 0  # made so far
    claim: OpenClaim | None = None
    notice_slot: int = 0  # 0 before the buyer has given notice
    late_claims: int = 0  # made after the notice
    closed: bool = False


@dataclass(frozen=True, slots=True)
class Wallet:
    """What an address holds outside of the program: lamports, and micro-CYX in its associated token account."""

    lamports: int
    micro_cyx: MicroCyx
