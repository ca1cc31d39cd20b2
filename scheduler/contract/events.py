"""The events of a job, as the services report them, the job log keeps them, and a user hears them.

Details are one line for a person.
"""

from __future__ import annotations

from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from ...protocol.causes import shortened
from ...protocol.contract.accounts import Contract
from ...protocol.limits.job import JOB_LOG_RECORD_MAX_BYTES
from ...protocol.limits.shared import ID_BYTES
from ...protocol.messages.fields import Amount, Count, Micro, Ppm, Text, UInt53, Word
from ...protocol.units import Bytes32, JobKind, base58, format_cyx
from .training_metrics import TrainingMetrics

PAID = "paid"  # the worker, for its approved or signed units; the rest came back to the buyer
REFUNDED = "refunded"  # everything came back to the buyer


class Fact(msgspec.Struct, frozen=True, tag_field="fact"):
    """Root of all events."""


class Placed(Fact, frozen=True, kw_only=True, tag="placed"):
    """The order. `results` is the folder for what it brings, empty when the caller keeps it itself; `process` is the
    one that waits for it. `price_limit` is of its first contract; `budget` and `max_cost` bound the whole job."""

    kind: JobKind
    what: Text
    price_limit: Amount
    results: Annotated[str, Meta(max_length=4096)]
    process: Count = 0
    budget: Amount = 0
    max_cost: Amount = 0
    adapter: str = ""  # see `JobRequest.adapter`
    name: Text = ""


class Named(Fact, frozen=True, kw_only=True, tag="named"):
    """The job has an id; it is announced next. A job that goes on elsewhere gets another one, since a number of a purse
    counts once."""

    genesis: Bytes32
    program: Bytes32
    job: Bytes32


class Bound(Fact, frozen=True, kw_only=True, tag="bound"):
    """Somebody works under a contract on the chain."""

    worker: Bytes32
    price: Amount
    deadline_ms: UInt53  # by which the work should be done, by this machine's clock


class Reached(Fact, frozen=True, tag="reached"):
    """A stage. Some lead to another phase (`phases.STAGES`)."""

    stage: Word
    detail: Text = ""
    unverified: bool = False  # for the stage "carried": the claim was paid without a jury
    complete: bool = False  # for the last stage: the job delivered everything that was ordered


class Troubled(Fact, frozen=True, tag="troubled"):
    """Something went wrong that did not end the job."""

    detail: Text


class Declined(Fact, frozen=True, tag="declined"):
    """A node would not bid, or was passed over, and what would have changed its mind. `code` is the name of the
    Reason of a winner that declined, whose `reason` only says that it was passed over."""

    node: Bytes32
    reason: Word
    hint: Text
    code: Word = ""


class Kept(Fact, frozen=True, tag="kept"):
    """A signed envelope, as evidence; the newest of its kind counts, and of opinions the newest of each juror."""

    what: Literal["award", "claim", "opinion", "order"]
    raw: Annotated[bytes, Meta(max_length=JOB_LOG_RECORD_MAX_BYTES)]
    by: Annotated[bytes, Meta(max_length=ID_BYTES)] = b""  # the juror whose opinion it is


class Sent(Fact, frozen=True, tag="sent"):
    """A transaction of ours, or the one that bound the worker, by the names of its instructions."""

    name: Word
    signature: Annotated[str, Meta(max_length=96)]


class Paid(Fact, frozen=True, tag="paid"):
    """How a contract has ended, and what it cost its buyer."""

    ending: Word
    cost: Amount


class Worked(Fact, frozen=True, kw_only=True, tag="worked"):
    """The newest progress of the work."""

    progress_ppm: Ppm
    epoch: Count
    loss_micro: Micro
    metrics: TrainingMetrics = TrainingMetrics()


JobEvent = Placed | Named | Bound | Reached | Troubled | Declined | Kept | Sent | Paid | Worked


class Record(msgspec.Struct, frozen=True):
    """One record: when (Unix ms), and what."""

    at_ms: UInt53
    fact: JobEvent


def clipped(text: str) -> str:
    """`text` as long as a record may have it."""
    return shortened(text)


def ending(closed: Contract) -> Paid:
    """How a contract has ended."""
    return Paid(PAID if closed.paid_units else REFUNDED, closed.spent)


def stage_of(fact: JobEvent) -> tuple[str, str]:
    """What a fact is called, and its detail, for a person; '' where it is no stage."""
    match fact:
        case Placed():
            return "submitted", fact.what
        case Named():
            return "named", base58(fact.job)
        case Bound():
            return "started", f"worker {base58(fact.worker)[:8]} started its contract, for {format_cyx(fact.price)} CYX"
        case Reached():
            return fact.stage, fact.detail
        case Troubled():
            return "trouble", fact.detail
        case Declined(reason="PASSED OVER"):  # of those who do not even bid there may be hundreds
            return "declined", f"{base58(fact.node)[:8]} {fact.reason.lower()}: {fact.hint}"
        case Paid():
            return "paid", fact.ending
        case _:
            return "", ""
