"""The direct messages about a provider's queue. None of them is gossiped."""

from __future__ import annotations

from hashlib import sha256
from typing import Annotated, Literal

from msgspec import Meta

from ..limits.compute import GPUS_MAX
from ..limits.trade import QUEUE_LISTED_MAX
from ..units import Bytes32, JobId, ListedKind
from .fields import Count, JobMessage, Message, Micro, Ppm, Text, UInt53, Word

QueueState = Literal[
    "uploading",  # The buyer's data is arriving, and the contract has not started.
    "downloading",  # The worker fetches weights from a hub.
    "queued",
    "running",
    "paused",  # The job has begun, and waits for the node's owner.
    "verifying",  # The job holds no slot while its claim is verified and paid.
    "no jurors",
    "no funds",
    "refused",
    "closed",
]
QueueEnding = Literal[
    "order",  # The order failed its trial, and would do so on any node.
    "node",  # This node cannot compute the job, but another one might.
    "hub",  # The hub does not provide the weights.
    "gated",  # The node has no access to gated weights, and could take the job if they were uploaded.
    "cancelled",
    "evicted",
    "stopped early",  # The order's `patience` has ended it, and its result is paid.
    "completed",
    "failed",  # The script has failed or the order cannot go on, and the result until then is paid.
]


class QueueRequest(Message, frozen=True):
    """A member's request for a node's queue, or a buyer's for one of its jobs. The answer is a QueueList."""

    job: Bytes32 | None = None


class TurnRequest(Message, frozen=True):
    """Takes a place in the queue for an evaluation, or keeps it. The answer is a QueueList with its entry."""

    nonce: Bytes32  # see `turn_id`
    progress_ppm: Ppm = 0
    is_done: bool = False  # gives the place up


def turn_id(buyer: bytes, nonce: bytes) -> JobId:
    """Return the id of an evaluation in a queue. It is a hash, so that nobody can name another buyer's job."""
    return JobId(sha256(b"cyx/turn" + buyer + nonce).digest())


class QueueEntry(JobMessage, frozen=True):
    """The state of one job at its worker. Times are estimates, and None if they are unknown."""

    buyer: Bytes32
    home: Word  # empty if the member list does not name the buyer
    kind: ListedKind
    state: QueueState
    position: Count = 0  # 1 for the next job to get a slot; 0 if the job does not wait for one
    starts_at_ms: UInt53 | None = None  # when it gets a slot, or got the one that it holds
    ends_at_ms: UInt53 | None = None
    progress_ppm: Ppm = 0
    downloaded_bytes: UInt53 = 0
    download_bytes: UInt53 = 0  # the size of the weights that come from a hub
    bytes_per_s: UInt53 = 0  # the speed of that download
    waits_for: Literal["", "hub", "disk", "memory"] = ""  # what holds up the download, or the turn on a free slot
    slots: Annotated[tuple[Word, ...], Meta(max_length=GPUS_MAX)] = ()  # the names of the slots that it holds
    reason: Text = ""  # why it waits, or why it was closed
    ending: QueueEnding | None = None  # set if the state is "closed"
    validation_micro: Micro | None = (
        None  # the validation loss of a closed job's result; only its buyer gets that entry
    )


class QueueList(Message, frozen=True):
    """A node's open jobs. Those that wait for a slot come last, in their expected order."""

    sent_at_ms: UInt53
    entries: Annotated[tuple[QueueEntry, ...], Meta(max_length=QUEUE_LISTED_MAX)]
    paused: Text = ""  # the reason, if all of the node's slots are paused
    resumes_at_ms: UInt53 | None = None  # when that pause ends, if it is known
