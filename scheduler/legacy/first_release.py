"""Reads the job records of release 0.1.0, and derives a job's state, evidence and cost from them."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import TypeVar

import msgspec

from ...protocol import stored
from ...protocol.errors import DamagedRecord, RemoteError
from ...protocol.evidence.frozen.committee1 import (
    OK,
    CertifiedAward,
    Committee,
    JobAnnounce,
    Outcome,
    ResultClaim,
    claim_hash,
    open_envelope,
)
from ...protocol.evidence.frozen.receipt1 import fee_split
from ...protocol.units import Bytes32, JobKind

T = TypeVar("T")
FINAL_STATES = frozenset({"settled", "unsold", "failed", "fraud", "cancelled", "expired"})
STATE_AFTER_VERDICT = {1: "settled", 2: "failed", 3: "unsold", 4: "cancelled", 6: "fraud"}


class Fact(msgspec.Struct, frozen=True, tag_field="fact", tag=str.lower):
    """The base class of release 0.1.0's job events. Subclasses declare only the fields that are still read."""


class Placed(Fact, frozen=True):
    kind: JobKind
    what: str
    budget: int
    results: str


class Lacking(Fact, frozen=True):
    """Too few nodes were live to fund the job."""


class Named(Fact, frozen=True):
    job: Bytes32


class Funded(Fact, frozen=True):
    genesis: Bytes32
    program: Bytes32
    open_slot: int
    budget: int
    units_total: int
    fee_bps: int
    verifier_share_bps: int


class Seated(Fact, frozen=True):
    committee: tuple[Bytes32, ...]


class Moved(Fact, frozen=True):
    phase: str
    cause: str


class Reached(Fact, frozen=True):
    stage: str


class Troubled(Fact, frozen=True):
    detail: str


class Declined(Fact, frozen=True):
    """A node did not bid."""


class Kept(Fact, frozen=True):
    what: str
    raw: bytes


class Sent(Fact, frozen=True):
    name: str
    signature: str


class Worked(Fact, frozen=True):
    progress_ppm: int
    epoch: int
    loss_micro: int
    accuracy_micro: int
    characters: int


class Concluded(Fact, frozen=True):
    """The on-chain outcome of a job that release 0.1.0 left unfinished.

    Later releases append this event. `known` is False if the chain no longer has the outcome.
    """

    outcome: Outcome | None = None
    known: bool = True


OldFact = Placed | Lacking | Named | Funded | Seated | Moved | Reached | Troubled | Declined | Kept | Sent | Worked
AnyFact = OldFact | Concluded
_STAGES = {Placed: "submitted", Named: "named", Funded: "funded", Seated: "seated", Declined: "declined"}


class Record(msgspec.Struct, frozen=True):
    at_ms: int
    fact: AnyFact


@dataclass(slots=True)
class OldJob:
    """The state of one job, built by replaying its records.

    `records` holds the encoded records by position, and `stages` the time at which each stage was first reached (Unix
    ms).
    """

    records: dict[int, bytes] = field(default_factory=dict)
    placed: Placed | None = None
    job: bytes | None = None
    funded: Funded | None = None
    members: tuple[bytes, ...] = ()
    moves: list[tuple[int, int, Moved]] = field(default_factory=list)  # position, time, transition
    stages: dict[str, int] = field(default_factory=dict)
    envelopes: dict[str, bytes] = field(default_factory=dict)
    transactions: dict[str, str] = field(default_factory=dict)
    worked: tuple[int, Worked] | None = None
    concluded: Concluded | None = None
    last_ms: int = 0
    damaged: int = 0

    @classmethod
    def read(cls, records: Mapping[int, bytes]) -> OldJob:
        job = cls()
        for position, raw in sorted(records.items()):
            job._add(position, raw)
        return job

    def append(self, at_ms: int, event: AnyFact) -> None:
        self._add(max(self.records, default=0) + 1, stored.encode(Record(at_ms, event)))

    def _add(self, position: int, raw: bytes) -> None:
        self.records[position] = raw
        try:
            record = stored.decode(raw, Record, "a record of a job")
        except DamagedRecord:
            self.damaged += 1
            return
        event = record.fact
        at_ms = record.at_ms
        stage = _STAGES.get(type(record.fact))
        self.last_ms = max(self.last_ms, at_ms)
        match event:
            case Placed():
                self.placed = event
            case Named():
                self.job = event.job
            case Funded():
                self.funded = event
            case Seated():
                self.members = event.committee
            case Moved():
                self.moves.append((position, at_ms, event))
                stage = "queued" if event.phase == "queued" else None
            case Reached():
                stage = event.stage
            case Kept():
                self.envelopes[event.what] = event.raw
            case Sent():
                self.transactions[event.name] = event.signature
            case Worked():
                self.worked = (at_ms, event)
            case Concluded():
                self.concluded = event
        if stage:
            self.stages.setdefault(stage, at_ms)

    @property
    def state(self) -> str:
        return self.moves[-1][2].phase if self.moves else "draft"

    @property
    def ended(self) -> bool:
        return self.state in FINAL_STATES

    @property
    def placed_at_ms(self) -> int:
        return self.stages.get("submitted", 0)

    @property
    def since_ms(self) -> int:
        return self.moves[-1][1] if self.moves else self.placed_at_ms

    @property
    def landed(self) -> Outcome | None:
        """The settlement that was read from the chain."""
        return self.concluded.outcome if self.concluded is not None else None

    @property
    def budget(self) -> int:
        terms = self.funded or self.placed
        return terms.budget if terms is not None else 0


@dataclass(slots=True)
class JobEvidence:
    """A job's signed evidence, with each part verified separately. `notes` describes the invalid parts."""

    job: OldJob
    committee: Committee | None = None
    award: CertifiedAward | None = None
    worker: bytes = b""  # after the last handover
    price: int | None = None
    outcome: Outcome | None = None
    verified_by: list[bytes] = field(default_factory=list)
    result_uri: str = ""
    notes: list[str] = field(default_factory=list)

    def __post_init__(self) -> None:
        job = self.job
        funded = self.job.funded
        if funded is None or not job.members:
            return
        announce = self._open("announce", lambda raw: open_envelope(raw, funded.genesis, JobAnnounce).message)
        if announce is None:
            return
        committee = self.committee = Committee(funded.genesis, announce, funded.open_slot, job.members)
        if award := self._open("certificate", committee.award):
            self.award = award
            self.worker = award.winner
            self.price = award.price
            if handover := self._open("handover", lambda raw: committee.handover(award, raw)):
                self.worker = handover.successor
                self.price = handover.price
        outcome = self._open("outcome", lambda raw: open_envelope(raw, funded.genesis, Outcome).message)
        outcome = outcome or job.landed
        if outcome:
            try:
                self.verified_by = committee.settled_by(outcome)
                self.outcome = outcome
            except RemoteError as error:
                self.notes.append(f"the settlement is invalid: {error}")
        claim = self._open("claim", committee.claim)
        if claim and self.outcome and self.outcome.verdict == OK and claim_hash(claim.body) == self.outcome.result_hash:
            message = claim.message
            self.result_uri = message.model_weights_uri if isinstance(message, ResultClaim) else message.result_uri

    def _open(self, name: str, opener: Callable[[bytes], T]) -> T | None:
        try:
            return opener(self.job.envelopes[name]) if name in self.job.envelopes else None
        except RemoteError as error:
            self.notes.append(f"the {name} in the journal is invalid: {error}")
            return None

    @property
    def cost(self) -> int | None:
        """The job's cost in micro-CYX, or None if its escrow may have paid something that the journal does not show."""
        job = self.job
        funded = self.job.funded
        outcome = self.outcome or job.landed
        if outcome and funded is not None and funded.units_total:
            return fee_split(outcome.price, outcome.units, funded.units_total, 0, 0)["amount"]
        is_unknown = job.state == "settled" or (job.concluded is not None and not job.concluded.known)
        return None if is_unknown or job.damaged or (job.job is not None and not job.ended) else 0
