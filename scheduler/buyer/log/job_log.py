"""A job log: what its buyer's journal holds of it, from the order to the end, and what follows from it.

One record for each fact, so that whoever reads the journal later, or beside a running `submit`, knows as much as the
buyer did: no record is lost by a kill, and none from before the last phase by a power cut. The id of a job is on disk
before it is announced. Orders are numbered, since a job has no id before that. Keys: `job/` number place; place 0 is
written over and holds the newest progress, all others are appended.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import islice

from ....protocol import stored
from ....protocol.errors import DamagedRecord, LocalError
from ....protocol.limits.job import JOB_LOG_NOTES_MAX, JOB_LOGS_MAX
from ....protocol.ports.machine import Journal
from ....protocol.units import JobId, base58, parse_id
from ...contract.events import (
    PAID,
    REFUNDED,
    Bound,
    Declined,
    JobEvent,
    Kept,
    Named,
    Paid,
    Placed,
    Reached,
    Record,
    Sent,
    Troubled,
    Worked,
    stage_of,
)
from ...legacy.stage_flags import STORED_COMPLETE, with_stage_flags
from .account import JobAccount, Limits
from .archived import ARCHIVED, ArchivedJob
from .costs import ContractRecord, CostRecords, Settlement, forget_costs, read_costs
from .phases import FINAL, JobPhase, phase_after

RECORDS = b"job/"
BY_ID = b"job-id/"
LAST = b"jobs"
NUMBER_BYTES = 8
PLACE_BYTES = 4
DRAFT = "draft-"


@dataclass(slots=True)
class JobLog:
    """Of one job. `damaged` counts records that cannot be read; `stages` are first times in Unix ms."""

    journal: Journal
    number: int
    place: int = 0  # of the last record
    damaged: int = 0
    placed: Placed | None = None
    last_ms: int = 0
    jobs: list[Named] = field(default_factory=list)
    """Its names on the chain, one for each time that it was announced; the last one counts."""
    phase: JobPhase = JobPhase.DRAFT
    since_ms: int = 0
    cause: str = ""
    moves: list[tuple[int, int, JobPhase, str]] = field(default_factory=list)
    """Each phase: place of its record, when, which, and why."""
    unverified_places: set[int] = field(default_factory=set)
    """The places of the `moves` in which a claim was paid without a jury."""
    complete: bool = False  # the job has ended and delivered everything that was ordered
    stages: dict[str, int] = field(default_factory=dict)
    details: dict[str, str] = field(default_factory=dict)  # the latest of each stage under its present name
    bound: Bound | None = None
    paid: list[Paid] = field(default_factory=list)  # contracts that have ended, one for each worker
    declines: dict[bytes, Declined] = field(default_factory=dict)
    evidence: dict[str, bytes] = field(default_factory=dict)
    opinions: dict[bytes, bytes] = field(default_factory=dict)
    transactions: dict[str, str] = field(default_factory=dict)
    trouble: tuple[int, str] | None = None
    worked: tuple[int, Worked] | None = None
    notes: int = 0
    costs: CostRecords = field(default_factory=CostRecords)  # as of the last `read_costs`
    archived: ArchivedJob | None = None
    _decline_codes: set[str] = field(default_factory=set)
    _by_facts: dict[bytes, ContractRecord] = field(default_factory=dict)
    """What the facts say of each contract. It stands in where an earlier release kept no record of the cost."""

    @property
    def shortcoming(self) -> str:
        """Why a job that has ended brought less than was ordered; empty when it did not."""
        return "" if self.complete else self.cause

    @property
    def unverified(self) -> bool:
        """Whether an instalment was paid without a jury."""
        return bool(self.unverified_places)

    @property
    def unsold_reasons(self) -> tuple[str, ...]:
        """The codes with which nodes declined the job, if it ended unsold."""
        if self.phase is not JobPhase.UNSOLD:
            return ()
        return tuple(sorted({_code(decline) for decline in self.declines.values()}))

    @property
    def cost(self) -> int | None:
        """Micro-CYX paid over all its contracts; None when that cannot be known."""
        return self.account.money.cost_micro_cyx

    @property
    def account(self) -> JobAccount:
        contracts = self._by_facts | self.costs.contracts
        damaged = bool(self.damaged or self.costs.damaged)
        return JobAccount(tuple(contracts.values()), tuple(self.costs.fees.values()), damaged)

    @property
    def limits(self) -> Limits:
        placed = self.placed
        return Limits(placed.budget or placed.price_limit, placed.max_cost) if placed is not None else Limits()

    def read_costs(self) -> None:
        """Any program of the wallet may have updated them."""
        self.costs = read_costs(self.journal, self.number)

    @property
    def job(self) -> JobId | None:
        return JobId(self.jobs[-1].job) if self.jobs else None

    @property
    def name(self) -> str:
        """The job's id in base58, or the order's number while it has none."""
        return base58(self.jobs[-1].job) if self.jobs else f"{DRAFT}{self.number}"

    @property
    def placed_at_ms(self) -> int:
        return self.stages.get("submitted", 0)

    @property
    def ended(self) -> bool:
        return self.phase in FINAL

    @property
    def ended_at_ms(self) -> int:
        """0 before the end."""
        return self.since_ms if self.ended else 0

    @property
    def deadline_ms(self) -> int | None:
        return self.bound.deadline_ms if self.bound is not None else None

    @property
    def shortened(self) -> bool:
        """Whether notes may have been left out."""
        return self.notes >= JOB_LOG_NOTES_MAX

    def needs(self, fact: JobEvent) -> bool:
        """Whether the job neither begins nor goes on before this is on disk, and all before it."""
        return isinstance(fact, Placed | Named) or phase_after(self.phase, stage_of(fact)[0]) is not None

    def write(self, at_ms: int, fact: JobEvent) -> None:
        """Append a record, or write over the last progress. Of what may come again and again JOB_LOG_NOTES_MAX are
        kept, and the reader can tell. LocalError when the disk is full."""
        if isinstance(fact, Troubled | Declined) and self.shortened and not self._has_new_code(fact):
            return
        if isinstance(fact, Named):
            self.journal.note(BY_ID + fact.job, self.number.to_bytes(NUMBER_BYTES, "big"))
        place = 0 if isinstance(fact, Worked) else self.place + 1
        write = self.journal.put if self.needs(fact) else self.journal.note
        write(_prefix(self.number) + place.to_bytes(PLACE_BYTES, "big"), stored.encode(Record(at_ms, fact)))

    def _has_new_code(self, event: JobEvent) -> bool:
        """Return whether this is the first decline with its code, which `unsold_reasons` must not miss."""
        return isinstance(event, Declined) and _code(event) not in self._decline_codes

    def add(self, at_ms: int, fact: JobEvent, place: int | None = None) -> None:
        self.place = max(self.place, place if place is not None else self.place + (not isinstance(fact, Worked)))
        self.last_ms = max(self.last_ms, at_ms)
        self.notes += isinstance(fact, Troubled | Declined)
        match fact:
            case Placed():
                self.placed = fact
                self.since_ms = at_ms
            case Named():
                self.jobs.append(fact)
                self.bound = None
                self.evidence = {}
                self.opinions = {}
                self.details = {}
            case Bound():
                self.bound = fact
            case Troubled():
                self.trouble = (at_ms, fact.detail)
                return
            case Declined():
                self.declines[fact.node] = fact
                self._decline_codes.add(_code(fact))
            case Kept(what="opinion"):
                self.opinions[fact.by] = fact.raw
            case Kept():
                self.evidence[fact.what] = fact.raw
            case Sent():
                self.transactions[fact.name] = fact.signature
            case Paid():
                self.paid.append(fact)
            case Worked():
                self.worked = (at_ms, fact)
        stage, detail = stage_of(fact)
        if stage:
            self.stages.setdefault(stage, at_ms)
            self.details[stage] = detail
        if (phase := phase_after(self.phase, stage)) is not None:
            self.phase = phase
            self.since_ms = at_ms
            self.cause = detail
            self.moves.append((self.place, at_ms, phase, detail))
            if isinstance(fact, Reached):
                self.complete = fact.complete
                if fact.unverified:
                    self.unverified_places.add(self.place)
        if self.jobs:
            self._follow_contract(self.jobs[-1].job, fact)

    def add_archived(self, archived: ArchivedJob) -> None:
        self.archived = archived
        self.phase = archived.phase
        self.since_ms = archived.since_ms
        self.cause = archived.cause
        self.complete = archived.cause == STORED_COMPLETE
        for job in (named.job for named in self.jobs):
            if archived.cost is None:
                self._by_facts[job] = ContractRecord(job=job, status="unknown")
            else:
                settled = Settlement(ending=PAID if archived.cost else REFUNDED, cost=archived.cost)
                self._by_facts[job] = ContractRecord(job=job, status="ended", settlement=settled)

    def _follow_contract(self, job: bytes, fact: JobEvent) -> None:
        match fact:
            case Named():
                self._lose_track()
                self._by_facts[job] = ContractRecord(job=job, status="offered")
            case Bound():
                self._by_facts[job] = ContractRecord(job=job, status="open", price=fact.price)
            case Reached(stage="unsold" | "cancelled") if self.bound is None:
                self._by_facts[job] = ContractRecord(job=job, status="unsold")
            case Paid():
                settled = Settlement(ending=fact.ending, cost=fact.cost)
                self._by_facts[job] = ContractRecord(job=job, status="ended", settlement=settled)
        if self.ended:
            self._lose_track()

    def _lose_track(self) -> None:
        """No later fact tells how the contracts that are still open have ended."""
        for job, record in self._by_facts.items():
            if record.status == "open":
                self._by_facts[job] = ContractRecord(job=job, status="unknown", price=record.price)


def begin_job_log(journal: Journal) -> JobLog:
    """The next number; the job log that is JOB_LOGS_MAX older is emptied."""
    with journal.exclusive():
        number = last_number(journal) + 1
        journal.note(LAST, number.to_bytes(NUMBER_BYTES, "big"))
    if number > JOB_LOGS_MAX and (old := read_job_log(journal, number - JOB_LOGS_MAX)) is not None:
        for named in old.jobs:
            journal.note(BY_ID + named.job, b"")
        for key, _ in list(journal.items(_prefix(old.number))):
            journal.note(key, b"")
        forget_costs(journal, old.number)
        journal.note(archive_key(old.number), b"")
    return JobLog(journal, number)


def last_number(journal: Journal) -> int:
    """Of the newest job log; 0 when there is none."""
    return _number(journal.get(LAST))


def numbers_kept(journal: Journal) -> range:
    """Of all job logs that are not emptied, newest first."""
    last = last_number(journal)
    return range(last, max(0, last - JOB_LOGS_MAX), -1)


def read_job_log(journal: Journal, number: int) -> JobLog | None:
    """One job log; None when there is none, or when it was emptied. Damaged records are counted and passed over."""
    log = JobLog(journal, number)
    found = False
    for key, value in journal.items(_prefix(number)):
        found = True
        place = int.from_bytes(key[-PLACE_BYTES:], "big")
        try:
            record = stored.decode(value, Record, "a record of a job")
            log.add(record.at_ms, with_stage_flags(record.fact), place)
        except DamagedRecord:
            log.damaged += 1
            log.place = max(log.place, place)
    if archived := journal.get(archive_key(number)):
        found = True
        try:
            log.add_archived(stored.decode(archived, ArchivedJob, "a job of release 0.1.0"))
        except DamagedRecord:
            log.damaged += 1
    log.read_costs()
    return log if found else None


def number_of(journal: Journal, job: JobId) -> int:
    """Of the job that has, or had, this id; 0 when there is none."""
    return _number(journal.get(BY_ID + job))


def read_job_logs(journal: Journal, limit: int) -> Iterator[JobLog]:
    """Up to `limit` job logs, newest first."""
    found = (read_job_log(journal, number) for number in numbers_kept(journal))
    return islice((told for told in found if told is not None), limit)


def numbers_named(journal: Journal, prefix: str) -> dict[str, int]:
    """Names that begin with `prefix` (a draft's must be whole), and their numbers."""
    if prefix.startswith(DRAFT):
        digits = prefix.removeprefix(DRAFT)
        number = int(digits) if digits.isascii() and digits.isdigit() and len(digits) < 2 * NUMBER_BYTES else 0
        return {prefix: number} if 0 < number <= last_number(journal) else {}
    with suppress(LocalError):  # a whole id needs no search
        if value := journal.get(BY_ID + parse_id(prefix, field="job_id")):
            return {prefix: _number(value)}
    named = ((base58(key.removeprefix(BY_ID)), value) for key, value in journal.items(BY_ID))
    return {name: _number(value) for name, value in named if name.startswith(prefix)}


def archive_key(number: int) -> bytes:
    return ARCHIVED + number.to_bytes(NUMBER_BYTES, "big")


def _code(decline: Declined) -> str:
    return decline.code or decline.reason


def _number(value: bytes | None) -> int:
    return int.from_bytes((value or b"")[:NUMBER_BYTES], "big")


def _prefix(number: int) -> bytes:
    return RECORDS + number.to_bytes(NUMBER_BYTES, "big")
