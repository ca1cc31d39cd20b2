"""From a job's announce to its award: what buyers and sellers of a pool say to everybody.

Nothing here binds before the award, whose signature the program on the chain checks. Bids hold no room: who has become
busy says so when it is awarded.
"""

from __future__ import annotations

from enum import IntEnum, unique
from typing import Annotated, Literal

from msgspec import UNSET, Meta, UnsetType

from ..limits.compute import GPUS_MAX
from ..limits.shared import SLOT_MS, SLOT_MS_MIN
from ..limits.trade import (
    ANNOUNCE_MAX_BYTES,
    BID_MAX_BYTES,
    BIDS_COUNTED_MAX,
    HINT_MAX_CHARS,
    INSTALMENT_S,
    SLOTS_MAX,
    UNITS_MAX,
)
from ..units import Bytes32, JobKind
from .fields import Addresses, Amount, Count, JobMessage, Message, Sig, UInt53, Word

Number = Annotated[int, Meta(ge=1, le=2**53)]
Units = Annotated[int, Meta(ge=1, le=UNITS_MAX)]


class Announce(Message, frozen=True):
    """Somebody buys. Its signer and `number` name the job (`statements.job_id`). Repeated every second until a bid
    comes, each time to more nodes."""

    number: Number
    repetition: Annotated[int, Meta(ge=0, le=255)]
    sent_at_ms: UInt53
    kind: JobKind
    pool: Bytes32
    spec_hash: Bytes32
    units: Units  # steps of a training, batches of predictions, answers, weighed tokens of a conversation
    work_mflop: UInt53  # the whole work in 10^6 floating-point operations: the winner finds out before it is bound
    data_mb: Count  # to fetch before the first step
    state_mb: Count  # of one state: see `contract/footprint.py`; of predictions the whole result
    judged_mb: Count  # of the data: what a juror fetches beside it, at most
    memory_mb: Count
    region: Word
    device: Literal["", "cpu", "cuda"]  # on which it has to be computed; empty: on any
    price_limit: Amount  # for the work: see `Bid.price`
    cost_limit: Amount  # for the contract's price, which includes the jurors' fees
    juror_memory_mb: Annotated[int, Meta(ge=1, le=2**31 - 1)]  # what the order needs; `memory_mb` may ask for more
    min_jury: Annotated[int, Meta(ge=0, le=7)]  # 0: the work is paid unverified
    instalment_s: Annotated[int, Meta(ge=1, le=INSTALMENT_S)]
    judging_slots: Annotated[int, Meta(ge=1, le=SLOTS_MAX)]  # before the estimated transfers and computing are added
    worth_micro_per_s: Amount  # what a second is worth to the buyer: 0 to take the cheapest, however slow
    addresses: Addresses
    tokens: UInt53 = 0  # weighed, of the longest answers to all prompts, or of a conversation
    hub_mb: Count = 0  # the part of data_mb and of judged_mb that any node can fetch from a model hub
    slot_ms: Annotated[int, Meta(ge=SLOT_MS_MIN, lt=SLOT_MS)] | UnsetType = UNSET
    """The slot time that the buyer has measured, by which the award's times become slots. Absent for SLOT_MS."""
    gpus: Annotated[int, Meta(ge=2, le=GPUS_MAX)] | UnsetType = UNSET  # absent for one; `memory_mb` is that of each
    access: Bytes32 | UnsetType = UNSET  # `hub.access_proof`; absent unless the order has gated files
    saved_mb: Count | UnsetType = UNSET  # of all checkpoints that a training saves on its way; absent for none
    quorum: Annotated[int, Meta(ge=1, le=3)] | UnsetType = UNSET  # see `Terms.quorum`; absent for a majority

    @property
    def ranks(self) -> int:
        """The number of device slots that the job needs together."""
        return self.gpus or 1


@unique
class Reason(IntEnum):
    """Why a node does not bid, or leaves what it was awarded."""

    BUSY = 1
    PRICE = 2
    MEMORY = 3
    REGION = 4
    STAKE = 5
    DRAINING = 6
    MODEL = 7
    DISK = 8
    PURSE = 9  # the buyer's purse does not cover it
    FEE = 10  # the jurors' fee, memory or judging time would put the worker's deposit at risk
    ROLL = 11  # too few live nodes could judge it
    SLOW = 12  # the node, its uplink or the buyer's data is too slow
    ORDER = 13  # it is not what was announced, or cannot be computed or judged
    CHAIN = 14
    DEVICE = 15
    GPUS = 16  # it cannot lease as many equal slots as the job has ranks
    GATED = 17  # it cannot download the order's gated weights, and could take the job if they were uploaded


class NoBid(JobMessage, frozen=True):
    """A node that was asked does not bid, and why. For the buyer's eyes: gossiped once for each job."""

    reason: Reason
    hint: Annotated[str, Meta(max_length=HINT_MAX_CHARS)]


class Bid(JobMessage, frozen=True):
    """An offer to do the whole job. One for each node and job: the first one counts."""

    price: Amount  # for the work; the jurors' fees follow from it and are added (`ranking.terms_of`)
    starts_in_ms: Count  # until it could begin to fetch: 0 when idle
    work_ms: UInt53  # for fetching, computing and the last upload
    done: Amount
    failed: Amount  # its record as its purse on the chain says it; the buyer looks that up for whom it awards
    upload_ms: UInt53 = 0  # of one claim's states, to jurors and buyer


class Award(JobMessage, frozen=True):
    """`worker` may start. `signature` is over `statements.award_message` for the terms that follow from this and its
    `announce`. `bids` are the envelopes that were counted, so that this alone lets anybody recompute the ranking."""

    announce: Annotated[bytes, Meta(max_length=ANNOUNCE_MAX_BYTES)]  # the envelope of one of its repetitions
    worker: Bytes32
    turn: Annotated[int, Meta(ge=0, lt=BIDS_COUNTED_MAX)]  # how many were passed over before: place in the ranking
    last_slot: UInt53
    signature: Sig
    bids: Annotated[
        tuple[Annotated[bytes, Meta(max_length=BID_MAX_BYTES)], ...], Meta(min_length=1, max_length=BIDS_COUNTED_MAX)
    ]
