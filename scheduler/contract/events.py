"""The events of a job, which services emit, the job log stores and users see.

Every `detail` field is a single human-readable line.
"""

from __future__ import annotations

from typing import Annotated, Any, Literal

import msgspec
from msgspec import Meta

from ...protocol.causes import shortened
from ...protocol.contract.accounts import Contract
from ...protocol.evidence.verification import PaidUnits
from ...protocol.limits.job import JOB_LOG_RECORD_MAX_BYTES
from ...protocol.limits.shared import ID_BYTES
from ...protocol.messages.fields import Amount, Count, Micro, Ppm, Text, UInt53, Word
from ...protocol.units import Bytes32, ListedKind, base58, format_cyx
from .stage_facts import StageFacts, stage_detail
from .training_metrics import TrainingMetrics

PAID = "paid"  # The worker was paid for its approved or signed units, and the rest was refunded.
REFUNDED = "refunded"  # The buyer got the whole price back.
PAYMENT = "payment"  # The name of the worker's transaction that made a contract's last payment.
_NO_FACTS = StageFacts()


class BaseEvent(msgspec.Struct, frozen=True, tag_field="fact"):
    """The base class of all job events."""


class Placed(BaseEvent, frozen=True, kw_only=True, tag="placed"):
    """The job was submitted.

    `results` is the output folder, or empty if the caller stores the result itself. `process` is the id of the process
    that waits for the job, or 0 for a server. `price_limit` applies to the first contract, and `budget` and `max_cost`
    to the whole job.
    """

    kind: ListedKind
    what: Text  # A short description of the job.
    price_limit: Amount
    results: Annotated[str, Meta(max_length=4096)]
    process: Count = 0
    budget: Amount = 0
    max_cost: Amount = 0
    adapter: str = ""  # see `JobRequest.adapter`
    name: Text = ""
    run: str = ""  # see `JobRequest.run`
    nodes: tuple[Bytes32, ...] = ()  # The nodes to which the job is limited, if any.
    is_deleted: bool = False  # Its user has deleted its run, of which only this log and the receipt remain.
    is_draft: bool = False  # It has no price yet: see `buyer/draft.py`.


class Named(BaseEvent, frozen=True, kw_only=True, tag="named"):
    """A contract id was allocated, and is about to be announced.

    A job that fails over gets a new id, because each contract number of a buyer can be used only once.
    """

    genesis: Bytes32
    program: Bytes32
    job: Bytes32
    min_jury: Count | None = None  # Releases before 0.5.0 did not store it.


class Bound(BaseEvent, frozen=True, kw_only=True, tag="bound"):
    """A worker started the contract on the chain."""

    worker: Bytes32
    price: Amount
    deadline_ms: UInt53  # When the work should be done, by this machine's clock.


class Reached(BaseEvent, frozen=True, tag="reached"):
    """The job reached a stage. Some stages change its phase (see `phases.STAGES`)."""

    stage: Word
    detail: Text = ""
    unverified: bool = False  # for the stage "carried": the claim was paid without a jury
    complete: bool = False  # for the last stage: the job delivered everything that was ordered
    paid: tuple[PaidUnits, ...] = ()  # for the stage "fetched": all work that the contract has paid so far
    outcome: str = ""  # for the last stage: the value of an `Outcome`
    done_units: int | None = None  # for the last stage: the units in the result, over all contracts
    facts: StageFacts | None = None  # Releases up to 0.5.0 stored none.

    @staticmethod
    def of(stage: str, facts: StageFacts, **fields: Any) -> Reached:
        """Return the event for a stage whose detail follows from its facts."""
        return Reached(stage, clipped(stage_detail(stage, facts)), facts=facts, **fields)


class Troubled(BaseEvent, frozen=True, tag="troubled"):
    """Something went wrong that did not end the job."""

    detail: Text


class Declined(BaseEvent, frozen=True, tag="declined"):
    """A node declined to bid, or won the auction but did not start.

    `hint` explains why. For a winner, `reason` is always PASSED_OVER, and `code` holds the name of the Reason that it
    gave.
    """

    node: Bytes32
    reason: Word
    hint: Text
    code: Word = ""

    @property
    def reason_name(self) -> str:
        """The name of the Reason that the node gave, or PASSED_OVER for a winner that gave none."""
        return self.code or self.reason


class Kept(BaseEvent, frozen=True, tag="kept"):
    """A signed envelope, stored as evidence. The latest of each kind is used, and the latest opinion of each juror."""

    what: Literal["award", "claim", "opinion", "order"]
    raw: Annotated[bytes, Meta(max_length=JOB_LOG_RECORD_MAX_BYTES)]
    by: Annotated[bytes, Meta(max_length=ID_BYTES)] = b""  # the juror whose opinion it is


class Sent(BaseEvent, frozen=True, tag="sent", omit_defaults=True):
    """A transaction that we sent, or the worker's start or payment. `name` lists its instructions."""

    name: Word
    signature: Annotated[str, Meta(max_length=96)]
    slot: int = 0  # Only a payment has its slot and time.
    unix_s: int | None = None


class Paid(BaseEvent, frozen=True, tag="paid"):
    """A contract ended, with this outcome and this cost to the buyer."""

    ending: Word
    cost: Amount


class Worked(BaseEvent, frozen=True, kw_only=True, tag="worked"):
    """The worker's latest progress report."""

    progress_ppm: Ppm
    epoch: Count
    loss_micro: Micro
    metrics: TrainingMetrics = TrainingMetrics()


JobEvent = Placed | Named | Bound | Reached | Troubled | Declined | Kept | Sent | Paid | Worked


class Record(msgspec.Struct, frozen=True):
    """One entry of the job log: an event and its time (Unix ms)."""

    at_ms: UInt53
    fact: JobEvent


def clipped(text: str) -> str:
    """Truncate `text` to the maximum length of a text field in a record."""
    return shortened(text)


def ending(contract: Contract) -> Paid:
    """Return the Paid event for a closed contract."""
    return Paid(PAID if contract.paid_units else REFUNDED, contract.spent)


def stage_of(event: JobEvent) -> tuple[str, str]:
    """Return an event's stage name and human-readable detail, or two empty strings if it is not a stage."""
    match event:
        case Placed():
            return "submitted", event.what
        case Named():
            return "named", base58(event.job)
        case Bound():
            return (
                "started",
                f"worker {base58(event.worker)[:8]} started its contract, for {format_cyx(event.price)} CYX",
            )
        case Reached():
            return event.stage, event.detail
        case Troubled():
            return "trouble", event.detail
        case Declined(reason="PASSED OVER"):  # Only winners are shown, since hundreds of nodes may decline to bid.
            return "declined", f"{base58(event.node)[:8]} {event.reason.lower()}: {event.hint}"
        case Paid():
            return "paid", event.ending
        case _:
            return "", ""


def facts_of(event: JobEvent) -> StageFacts:
    """Return the fields of an event's stage."""
    if isinstance(event, Bound):
        return StageFacts(worker=base58(event.worker))
    return event.facts if isinstance(event, Reached) and event.facts is not None else _NO_FACTS
