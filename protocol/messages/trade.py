"""The four messages of an auction, which buyers and providers gossip to their pool.

A buyer sends an `Announce`, each invited provider answers with a `Bid` or a `NoBid`, and the buyer sends an `Award` for
the best bid. A pool is the set of providers that can run and verify one kind of job.

Only the award is binding, and the Solana program checks its signature. A bid reserves no capacity: a provider that has
become busy declines the award.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import IntEnum, unique
from typing import Annotated, Literal

from msgspec import UNSET, Meta, UnsetType

from ..causes import shortened
from ..limits.compute import GPUS_MAX
from ..limits.shared import SLOT_MS, SLOT_MS_MIN
from ..limits.trade import (
    ANNOUNCE_MAX_BYTES,
    BID_MAX_BYTES,
    BIDS_COUNTED_MAX,
    HINT_MAX_CHARS,
    INSTALMENT_S,
    PAUSE_REASON_MAX_CHARS,
    SLOTS_MAX,
    UNITS_MAX,
)
from ..units import Bytes32, JobKind
from .fields import COUNT_MAX, Addresses, Amount, Count, JobMessage, Message, Sig, UInt53, Word

Number = Annotated[int, Meta(ge=1, le=2**53)]
Units = Annotated[int, Meta(ge=1, le=UNITS_MAX)]


class Announce(Message, frozen=True, omit_defaults=True):
    """A buyer's call for bids.

    The signer and `number` determine the job's id (`statements.job_id`). It is repeated every second, each time
    addressing more nodes, until a bid arrives.
    """

    number: Number
    repetition: Annotated[int, Meta(ge=0, le=255)]
    sent_at_ms: UInt53
    kind: JobKind
    pool: Bytes32
    spec_hash: Bytes32
    units: Units  # training steps, prediction batches, responses, or a conversation's billable tokens
    work_mflop: UInt53  # the total computation, which the winner checks before it starts the contract
    data_mb: Count  # the download before the first step
    state_mb: Count  # the size of one state (`contract/footprint.py`), or of a prediction job's whole result
    judged_mb: Count  # the maximum amount of data that a juror fetches in addition to states
    memory_mb: Count
    region: Word
    device: Literal["", "cpu", "cuda"]  # the required device; empty for any
    price_limit: Amount  # the maximum `Bid.price`
    cost_limit: Amount  # the maximum price of the contract, including the jurors' fees
    juror_memory_mb: Annotated[int, Meta(ge=1, le=2**31 - 1)]  # what the order needs; `memory_mb` may ask for more
    min_jury: Annotated[int, Meta(ge=0, le=7)]  # 0: the work is paid unverified
    instalment_s: Annotated[int, Meta(ge=1, le=INSTALMENT_S)]
    judging_slots: Annotated[int, Meta(ge=1, le=SLOTS_MAX)]  # before the estimated transfers and computing are added
    worth_micro_per_s: Amount  # the buyer's value of time; with 0, the cheapest bid wins however slow it is
    addresses: Addresses
    tokens: UInt53 = 0  # the maximum billable tokens of an inference job or conversation
    host_launches: UInt53 = 0  # the kernels of a training step with experts, which a GPU cannot replay as a CUDA graph
    hub_mb: Count = 0  # the part of data_mb and of judged_mb that any node can fetch from a model hub
    slot_ms: Annotated[int, Meta(ge=SLOT_MS_MIN, lt=SLOT_MS)] | UnsetType = UNSET
    """The slot time that the buyer has measured, by which the award's times become slots. Absent for SLOT_MS."""
    gpus: Annotated[int, Meta(ge=2, le=GPUS_MAX)] | UnsetType = UNSET  # absent for one; `memory_mb` is that of each
    access: Bytes32 | UnsetType = UNSET  # `hub.access_proof`; absent unless the order has gated files
    saved_mb: Count | UnsetType = UNSET  # the total size of intermediate checkpoints; absent for none
    cost_to_beat: Amount | None = None
    """Set when the buyer reopens the bidding. Every node that undercuts this `ranking.cost` should then bid."""

    @property
    def ranks(self) -> int:
        """The number of device slots that the job needs together."""
        return self.gpus or 1


@unique
class Reason(IntEnum):
    """Why a node declines to bid, or declines an award. Job logs store these names, so a name never changes."""

    BUSY = 1
    PRICE = 2
    MEMORY = 3
    REGION = 4
    STAKE = 5
    DRAINING = 6  # it is paused, shutting down or out of order
    MODEL = 7  # it cannot download the weights from their hub
    DISK = 8
    PURSE = 9  # the buyer's escrow balance does not cover the price
    FEE = 10  # the jurors' fee, memory or judging time would put the worker's deposit at risk
    ROLL = 11  # too few live jurors could verify the job
    SLOW = 12  # the trial was too slow
    ORDER = 13  # the order differs from its announcement, or cannot be computed or verified
    CHAIN = 14
    DEVICE = 15
    GPUS = 16  # it cannot lease as many equal slots as the job has ranks
    GATED = 17  # it cannot download the order's gated weights, and could take the job if they were uploaded
    CONSENT = 18  # it cannot run this script, for example without a sandbox
    STAKE_IN_USE = 19  # a slot is free, but the deposits of other jobs hold the stake
    JUROR_FEES = 20  # the price is within the limit, but not together with the jurors' fees
    BID_EXPIRED = 21  # its price has risen since the bid
    RULE_DECLINED = 22  # its price rule has given no price
    RULE_FAILED = 23
    GPU_MEMORY = 24
    NO_DATA = 25  # it could not download the buyer's data
    SLOW_UPLINK = 26
    JOB_TOO_LONG = 27
    JOB_KIND = 28
    DOWNLOAD_LIMIT = 29  # it has reached its daily limit for unpaid downloads
    IGNORED_BUYER = 30  # the buyer's earlier awards never started
    REFUSED_CLAIM = 31  # jurors have recently refused its claim for this buyer
    SCRIPTS_NOT_ALLOWED = 32
    SCRIPT_TIME_LIMIT = 33
    UNFETCHED_RESULTS = 34  # results that their buyers have not fetched fill its disk
    FOLDER_NOT_LENT = 35  # the script asks for a folder that its owner does not lend to this buyer


BUSY_REASONS = frozenset({Reason.BUSY, Reason.STAKE_IN_USE})
"""Other jobs are in the way, so the node bids again when they end."""
PRICE_REASONS = frozenset(
    {Reason.PRICE, Reason.JUROR_FEES, Reason.BID_EXPIRED, Reason.RULE_DECLINED, Reason.RULE_FAILED}
)
"""The node could do the job, but not at this price."""
MEMORY_REASONS = frozenset({Reason.MEMORY, Reason.GPU_MEMORY})


class NoBid(JobMessage, frozen=True, omit_defaults=True):
    """Tells the buyer why a node does not bid, or does not take its award."""

    reason: Reason
    hint: Annotated[str, Meta(max_length=HINT_MAX_CHARS)]  # The details for a person. Code never reads them.
    wait_s: Count = 0  # when the node expects to be free; 0 if that is soon or unknown
    revision: Count = 0  # see `Bid`
    is_open_ended: bool = False  # It may be busy for long, but cannot say how long, as during a script.


@dataclass(frozen=True, slots=True)
class Decline:
    """The content of a `NoBid`, for code that does not know the job."""

    reason: Reason
    hint: str
    wait_s: int = 0
    is_open_ended: bool = False

    def for_job(self, job: bytes) -> NoBid:
        hint = shortened(self.hint, HINT_MAX_CHARS)
        return NoBid(job, self.reason, hint, min(COUNT_MAX, self.wait_s), is_open_ended=self.is_open_ended)


class QueuePlace(Message, frozen=True, omit_defaults=True):
    """The place that a job would get in a provider's queue."""

    position: Count = 0  # 1 if the job would be the next to get a slot; 0 if it would not wait for one
    starts_at_ms: UInt53 | None = None  # None if it is unknown
    pause_reason: Annotated[str, Meta(max_length=PAUSE_REASON_MAX_CHARS)] = ""


class Bid(JobMessage, frozen=True, omit_defaults=True):
    """An offer to do the whole job. It counts until its node sends a `NoBid`."""

    price: Amount  # excludes the jurors' fees, which `ranking.terms_of` derives from it
    starts_in_ms: Count  # the delay until the node could start, including any wait in its queue
    work_ms: UInt53  # the time for fetching, computing and the last upload
    done: Amount
    failed: Amount  # with `done`, the node's track record, which the buyer checks on the chain before an award
    upload_ms: UInt53 = 0  # the time to upload one claim's states to the jurors and the buyer
    queue: QueuePlace | None = None  # Set if the contract would start at once, and the job wait for its turn.
    revision: Count = 0
    """The number of the node's earlier declines of this job. Gossip can reorder answers, and drops equal ones."""


class Award(JobMessage, frozen=True):
    """The buyer's permission for `worker` to start a contract.

    `signature` covers `statements.award_message` for the terms derived from this award. `bids` are the envelopes that
    were considered, so anybody can recompute the ranking from the award alone. Where there are counterbids, the buyer
    keeps that award for its receipt, and gossips one with only the winner's bid.
    """

    announce: Annotated[bytes, Meta(max_length=ANNOUNCE_MAX_BYTES)]  # the envelope of one of its repetitions
    worker: Bytes32
    turn: Annotated[int, Meta(ge=0, lt=BIDS_COUNTED_MAX)]  # the winner's index in the ranking
    last_slot: UInt53
    signature: Sig
    bids: Annotated[
        tuple[Annotated[bytes, Meta(max_length=BID_MAX_BYTES)], ...], Meta(min_length=1, max_length=BIDS_COUNTED_MAX)
    ]
