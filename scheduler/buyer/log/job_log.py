"""The event log of a job in its buyer's journal, and the job state derived from it.

Each event is one record, so another process can read the job's full state at any time. Killing the process loses no
record, and a power cut loses none from before the latest phase change. A job's id is stored before it is announced.
Logs are numbered, because a job has no id until then.

A key is `job/`, the log's number and the record's position. Position 0 holds the latest progress and is overwritten.
Position 1 holds the submission, which changes when its run is renamed or deleted. All other records are appended.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import islice

from msgspec import structs

from ....protocol import stored
from ....protocol.contract.accounts import Contract
from ....protocol.errors import DamagedRecord, LocalError
from ....protocol.evidence.verification import Basis, PaidUnits, Verification, verification_of
from ....protocol.job_kinds import EVALUATION, traits
from ....protocol.limits.job import JOB_LOG_NOTES_MAX, JOB_LOGS_MAX
from ....protocol.ports.machine import Journal
from ....protocol.units import JobId, base58, parse_id
from ...contract.events import (
    PAID,
    PAYMENT,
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
    facts_of,
    stage_of,
)
from ...contract.stage_facts import StageFacts
from .accepted import forget_accepted, read_accepted
from .account import JobAccount, Limits
from .archived import ARCHIVED, ArchivedJob
from .blocker import Blocker, blocker_after
from .checks import forget_checks
from .commands import forget_command
from .costs import ContractRecord, CostRecords, Settlement, forget_costs, read_costs
from .delays import TASK_PREFIX, Delay, delay_blocker, read_delay, write_delay
from .phases import CANCELLING, FINAL, PHASE_OUTCOMES, JobPhase, Outcome, phase_after
from .reported_end import ReportedEnd, read_reported_end
from .stops import Stop, forget_stop, read_stop
from .verification import failed_claims, payments

RECORDS = b"job/"
OVERDUE = b"job-overdue/"  # marks the logs of open jobs that are older than the last JOB_LOGS_MAX
UNSAVED = b"job-unsaved/"  # see `JobLog.is_unsaved`
BY_ID = b"job-id/"
LAST = b"jobs"
NUMBER_BYTES = 8
PLACE_BYTES = 4
DRAFT = "draft-"


@dataclass(slots=True)
class JobLog:
    """The state of one job, built by replaying its events.

    `damaged` counts unreadable records. `stages` holds the time at which each stage was first reached (Unix ms).
    """

    journal: Journal
    number: int
    place: int = 0  # The position of the last record.
    damaged: int = 0
    placed: Placed | None = None
    last_ms: int = 0
    jobs: list[Named] = field(default_factory=list)
    """The job's contract ids, one for each auction. The last is the current one."""
    phase: JobPhase = JobPhase.DRAFT
    since_ms: int = 0
    cause: str = ""
    cause_facts: StageFacts = field(default_factory=StageFacts)
    moves: list[tuple[int, int, JobPhase, str]] = field(default_factory=list)
    """The phase transitions, each as (record position, time, new phase, cause)."""
    unverified_places: set[int] = field(default_factory=set)
    """The record positions of the transitions in which a claim was paid without a jury."""
    complete: bool = False  # the job has ended and delivered everything that was ordered
    stages: dict[str, int] = field(default_factory=dict)
    details: dict[str, str] = field(default_factory=dict)  # Each stage's latest detail under the current contract.
    facts: dict[str, StageFacts] = field(default_factory=dict)  # The fields of those details.
    bound: Bound | None = None
    declines: dict[bytes, Declined] = field(default_factory=dict)
    evidence: dict[str, bytes] = field(default_factory=dict)
    opinions: dict[bytes, bytes] = field(default_factory=dict)
    transactions: dict[str, str] = field(default_factory=dict)
    payment: Sent | None = None  # The current contract's last paying transaction.
    last_problem: tuple[int, str] | None = None
    worked: tuple[int, Worked] | None = None
    notes: int = 0
    costs: CostRecords = field(default_factory=CostRecords)  # as of the last `read_costs`
    archived: ArchivedJob | None = None
    min_jury: int | None = None  # That of the first award, or until then that of the latest announcement.
    fetched: dict[bytes, tuple[PaidUnits, ...]] = field(default_factory=dict)  # The downloaded work, by contract.
    accepted: frozenset[int] = frozenset()  # See `accepted.py`. It is read with the costs, for the current contract.
    blocker: Blocker | None = None  # as the last process that followed the job has seen it
    delay: Delay | None = None  # Why the current worker was not computing when it was last asked.
    is_delay_damaged: bool = False  # Unlike `damaged`, this leaves the cost known.
    task: str = ""  # What that worker was doing between two steps, in its own words.
    stop: Stop | None = None  # as it was stored when the log was read
    claimed_end: ReportedEnd | None = None  # What its worker says. Views read `reported_end`.
    interruption: str = ""  # Why its last worker has left it, or why no other took it. A new contract clears this.
    interruption_fix: str = ""
    checkpoint_uri: str = ""  # The last downloaded result of an instalment that left work to do, in any contract.
    is_unsaved: bool = False  # It has paid files that are neither saved nor given up, so its accounts stay.
    _named_outcome: Outcome | None = None
    _named_units: int | None = None
    _decline_codes: set[str] = field(default_factory=set)
    _contracts_from_events: dict[bytes, ContractRecord] = field(default_factory=dict)
    """The contract records derived from events, which are used if an older release stored no cost record."""

    @property
    def outcome(self) -> Outcome | None:
        """How the job has ended, or None while it is open."""
        if self._named_outcome is not None or not self.ended:
            return self._named_outcome
        return PHASE_OUTCOMES[self.phase]

    @property
    def contract(self) -> Contract | None:
        """The job's current contract, as it was last read from the chain."""
        record = None if self.job is None else self.costs.contracts.get(self.job)
        return None if record is None else record.contract

    @property
    def reported_end(self) -> ReportedEnd | None:
        """The end that its worker has reported, if the chain shows a closed contract with such a result."""
        end = self.claimed_end
        if end is None or (contract := self.contract) is None or not (contract.closed and contract.paid_units):
            return None
        is_complete = contract.paid_units == contract.terms.units or traits(self.kind).has_single_claim
        return end if is_complete or end.outcome is not Outcome.COMPLETED else None

    @property
    def done_units(self) -> int | None:
        """The units in the result of a job that has ended, or None if they are unknown."""
        if self._named_units is not None or self.outcome in (None, Outcome.FAILED):
            return self._named_units
        # Releases up to 0.5.0 stored only the paid units, which exceed the computed ones after a failed step.
        return sum(record.contract.paid_units for record in self.account.contracts if record.contract is not None)

    @property
    def is_cancelling(self) -> bool:
        """Whether its buyer has cancelled it, but it has not ended."""
        return self.stop is not None and not self.ended

    @property
    def stopping(self) -> StageFacts | None:
        """What the worker still computes after a cancellation, once the process that follows the job has asked it."""
        return self.facts.get(CANCELLING)

    @property
    def is_deleted(self) -> bool:
        return self.placed is not None and self.placed.is_deleted

    @property
    def decision(self) -> str:
        """The logged blocker with its buyer's choices, or an empty string if there is nothing to decide."""
        return "" if self.blocker is None else self.blocker.with_choices(self.name)

    @property
    def shortcoming(self) -> str:
        """The reason why an ended job delivered less than was ordered, or an empty string if it is complete."""
        return "" if self.complete else self.cause

    @property
    def unverified(self) -> bool:
        """Whether an instalment was paid without a jury."""
        return bool(self.unverified_places)

    @property
    def kind(self) -> str:
        """The kind of job, or "" if its submission is not on record."""
        return "" if self.placed is None else self.placed.kind

    @property
    def is_conversation(self) -> bool:
        """Whether the job is a chat, or an inference job that was sold as a conversation."""
        return traits(self.kind).is_interactive or any(record.conversation for record in self.costs.contracts.values())

    @property
    def was_awarded(self) -> bool:
        return any(phase in (JobPhase.AWARDED, JobPhase.RUNNING) for _, _, phase, _ in self.moves)

    @property
    def has_run(self) -> bool:
        """Whether a worker has reported a step or made a claim."""
        has_progress = self.worked is not None and self.worked[1].progress_ppm > 0
        return has_progress or any(phase in (JobPhase.CLAIMED, JobPhase.CARRIED) for _, _, phase, _ in self.moves)

    @property
    def verification(self) -> Verification:
        """What was verified, over all contracts. Older releases logged less, so their jobs lack unit counts."""
        contracts = [record.contract for record in self.account.contracts if record.contract is not None]
        was_judged = self.opinions or self.archived is not None or "carried" in self.stages
        basis: Basis = "jurors" if was_judged and not self.unverified and self.min_jury is None else "unknown"
        paid = list[PaidUnits]()
        for contract in contracts:
            accepted = self.accepted if contract.job == self.job else frozenset()
            paid += payments(contract, self.fetched.get(contract.job, ()), accepted, basis)
        if not paid and (self.phase is JobPhase.SETTLED or self.unverified):
            paid = [PaidUnits(basis)]
        jury = False if traits(self.kind).is_interactive or not traits(self.kind).has_contracts else self._has_jury()
        return verification_of(
            kind=self.kind, jury=jury, ended=self.ended, paid=paid, failed_claims=failed_claims(contracts)
        )

    def _has_jury(self) -> bool | None:
        """Return whether the job has a jury. The lack of one is reported from the announcement on."""
        if not self.was_awarded and self.archived is None:
            return False if self.min_jury == 0 and not self.ended else None
        if self.min_jury is None:
            return "not verified" not in self.stages or self.stages["not verified"] > self.stages.get("awarded", 0)
        return bool(self.min_jury)

    @property
    def unsold_reasons(self) -> tuple[str, ...]:
        """The codes with which nodes declined the job, if it ended unsold."""
        if self.phase is not JobPhase.UNSOLD:
            return ()
        return tuple(sorted({decline.reason_name for decline in self.declines.values()}))

    @property
    def cost(self) -> int | None:
        """The total paid over all contracts in micro-CYX, or None if it is unknown."""
        return self.account.money.cost_micro_cyx

    @property
    def account(self) -> JobAccount:
        contracts = self._contracts_from_events | self.costs.contracts
        damaged = bool(self.damaged or self.costs.damaged)
        return JobAccount(tuple(contracts.values()), tuple(self.costs.fees.values()), damaged)

    @property
    def limits(self) -> Limits:
        event = self.placed
        return Limits(event.budget or event.price_limit, event.max_cost) if event is not None else Limits()

    def read_costs(self) -> None:
        """Reload the cost records, which any process that shares the wallet may have updated."""
        self.costs = read_costs(self.journal, self.number)
        record = None if self.job is None else self.costs.contracts.get(self.job)
        if record is not None and record.contract is not None and record.contract.paid_units:
            self.accepted = read_accepted(self.journal, record.job)

    @property
    def job(self) -> JobId | None:
        return JobId(self.jobs[-1].job) if self.jobs else None

    @property
    def name(self) -> str:
        """The job's id in base58, or its number while it has none, as in `draft-7` and `eval-8`."""
        if self.jobs:
            return base58(self.jobs[-1].job)
        return f"{DRAFT if traits(self.kind).has_contracts else self.kind + '-'}{self.number}"

    @property
    def placed_at_ms(self) -> int:
        return self.stages.get("submitted", 0)

    @property
    def is_draft(self) -> bool:
        return self.placed is not None and self.placed.is_draft

    @property
    def ended(self) -> bool:
        return self.phase in FINAL

    @property
    def ended_at_ms(self) -> int:
        """The time at which the job ended, or 0 if it has not."""
        return self.since_ms if self.ended else 0

    @property
    def deadline_ms(self) -> int | None:
        return self.bound.deadline_ms if self.bound is not None else None

    @property
    def shortened(self) -> bool:
        """Whether problem and decline events have reached their limit, so that some may have been dropped."""
        return self.notes >= JOB_LOG_NOTES_MAX

    def needs(self, event: JobEvent) -> bool:
        """Return whether an event must be written durably, with all earlier ones, before the job may continue."""
        return isinstance(event, Placed | Named) or phase_after(self.phase, stage_of(event)[0]) is not None

    def write(self, at_ms: int, event: JobEvent) -> None:
        """Append an event to the journal, or overwrite the previous progress event.

        Problem and decline events are limited to JOB_LOG_NOTES_MAX (see `shortened`). Raises LocalError if the disk is
        full.
        """
        if isinstance(event, Troubled | Declined) and self.shortened and not self._has_new_code(event):
            return
        if isinstance(event, Named):
            self.note_id(event.job)
        position = 0 if isinstance(event, Worked) else self.place + 1
        write = self.journal.put if self.needs(event) else self.journal.note
        write(_prefix(self.number) + position.to_bytes(PLACE_BYTES, "big"), stored.encode(Record(at_ms, event)))

    def note_id(self, job: bytes) -> None:
        """Let `number_of` find the job under this id."""
        self.journal.note(BY_ID + job, self.number.to_bytes(NUMBER_BYTES, "big"))

    def _has_new_code(self, event: JobEvent) -> bool:
        """Return whether this is the first decline with its code, which `unsold_reasons` must not miss."""
        return isinstance(event, Declined) and event.reason_name not in self._decline_codes

    def add(self, at_ms: int, event: JobEvent, position: int | None = None) -> None:
        """Apply an event to the state in memory."""
        if position is not None:
            self.place = max(self.place, position)
        elif not isinstance(event, Worked):
            self.place += 1
        self.last_ms = max(self.last_ms, at_ms)
        if isinstance(event, Troubled | Declined):
            self.notes += 1
        match event:
            case Placed():  # A second one changes only the budget, since `change_submission` edits the first.
                self.placed = structs.replace(self.placed or event, price_limit=event.price_limit, budget=event.budget)
                self.since_ms = at_ms
            case Named():
                self.jobs.append(event)
                self.bound = None
                self.payment = None
                self.transactions.pop(PAYMENT, None)
                self.evidence = {}
                self.opinions = {}
                self.details = {}
                self.facts = {}
                self.accepted = frozenset()
                if not self.was_awarded:
                    self.min_jury = event.min_jury
            case Reached() if event.paid and self.jobs:
                self.fetched[self.jobs[-1].job] = event.paid
            case Reached(stage="checkpoint") if "fetched" in self.details:
                self.checkpoint_uri = f"ipfs://{self.details['fetched']}"
            case Reached(stage="left" | "paused"):
                self.interruption = event.detail
                self.interruption_fix = facts_of(event).fix
            case Bound():
                self.bound = event
                self.interruption = self.interruption_fix = ""
            case Troubled():
                self.last_problem = (at_ms, event.detail)
                return
            case Declined():
                self.declines[event.node] = event
                self._decline_codes.add(event.reason_name)
            case Kept(what="opinion"):
                self.opinions[event.by] = event.raw
            case Kept():
                self.evidence[event.what] = event.raw
            case Sent():
                self.transactions[event.name] = event.signature
                if event.name == PAYMENT:
                    self.payment = event
            case Worked():
                self.worked = (at_ms, event)
        stage, detail = stage_of(event)
        if stage:
            self.stages.setdefault(stage, at_ms)
            self.details[stage] = detail
            self.facts[stage] = facts_of(event)
        if (phase := phase_after(self.phase, stage)) is not None:
            self.phase = phase
            self.since_ms = at_ms
            self.cause = detail
            self.cause_facts = facts_of(event)
            self.moves.append((self.place, at_ms, phase, detail))
            if isinstance(event, Reached):
                self.complete = event.complete
                self._named_units = event.done_units
                self._named_outcome = next((outcome for outcome in Outcome if outcome == event.outcome), None)
                if event.unverified:
                    self.unverified_places.add(self.place)
        self.blocker = None if self.ended else blocker_after(self.blocker, stage, detail, facts_of(event))
        if self.ended or isinstance(event, Named | Paid):
            self.delay = None
            self.task = ""
        if self.jobs:
            self._follow_contract(self.jobs[-1].job, event)

    def add_archived(self, archived: ArchivedJob) -> None:
        self.archived = archived
        self.phase = archived.phase
        self.since_ms = archived.since_ms
        self.cause = archived.cause
        for job in (event.job for event in self.jobs):
            if archived.cost is None:
                self._contracts_from_events[job] = ContractRecord(job=job, status="unknown")
            else:
                settlement = Settlement(ending=PAID if archived.cost else REFUNDED, cost=archived.cost)
                self._contracts_from_events[job] = ContractRecord(job=job, status="ended", settlement=settlement)

    def _follow_contract(self, job: bytes, event: JobEvent) -> None:
        match event:
            case Named():
                self._mark_open_as_unknown()
                self._contracts_from_events[job] = ContractRecord(job=job, status="offered")
            case Bound():
                self._contracts_from_events[job] = ContractRecord(job=job, status="open", price=event.price)
            case Reached(stage="unsold" | "cancelled") if self.bound is None:
                self._contracts_from_events[job] = ContractRecord(job=job, status="unsold")
            case Paid():
                settlement = Settlement(ending=event.ending, cost=event.cost)
                self._contracts_from_events[job] = ContractRecord(job=job, status="ended", settlement=settlement)
        if self.ended:
            self._mark_open_as_unknown()

    def _mark_open_as_unknown(self) -> None:
        """Mark contracts that are still open as unknown, because no later event will report their outcome."""
        for job, record in self._contracts_from_events.items():
            if record.status == "open":
                self._contracts_from_events[job] = ContractRecord(job=job, status="unknown", price=record.price)


def begin_job_log(journal: Journal) -> JobLog:
    """Create a job log with the next number. The one that is JOB_LOGS_MAX numbers older stops being recent.

    If that is a chat's, it is deleted. If its job has had a worker and has not ended, it stays among `numbers_kept`.
    """
    with journal.exclusive():
        number = last_number(journal) + 1
        journal.note(LAST, number.to_bytes(NUMBER_BYTES, "big"))
    due_numbers = [old for old in _overdue_numbers(journal) if (number - old) % JOB_LOGS_MAX == 0]
    due_numbers += [number - JOB_LOGS_MAX] * (number > JOB_LOGS_MAX)
    for old_log in filter(None, (read_job_log(journal, old_number) for old_number in due_numbers)):
        if traits(old_log.kind).is_interactive:
            delete_job_log(old_log)
        else:
            is_open = old_log.was_awarded and not (old_log.ended or old_log.is_conversation)
            journal.note(_overdue_key(old_log.number), b"1" if is_open else b"")
    return JobLog(journal, number)


def delete_job_log(job_log: JobLog) -> None:
    journal = job_log.journal
    for event in job_log.jobs:
        journal.note(BY_ID + event.job, b"")
        forget_accepted(journal, event.job)
        forget_checks(journal, event.job)
        write_delay(journal, event.job, None)
        journal.note(TASK_PREFIX + event.job, b"")
    for key, _ in list(journal.items(_prefix(job_log.number))):
        journal.note(key, b"")
    forget_costs(journal, job_log.number)
    forget_command(journal, job_log.number)
    forget_stop(journal, job_log.number)
    journal.note(archive_key(job_log.number), b"")
    journal.note(_overdue_key(job_log.number), b"")
    journal.note(_unsaved_key(job_log.number), b"")


def set_unsaved(journal: Journal, number: int, *, is_unsaved: bool) -> None:
    """Store `JobLog.is_unsaved`, unless the disk is full. In that case the job's end is not stored either."""
    with suppress(LocalError):
        journal.note(_unsaved_key(number), b"1" if is_unsaved else b"")


def forget_events(job_log: JobLog) -> None:
    """Delete all records of a log but its submission."""
    for key, _ in list(job_log.journal.items(_prefix(job_log.number))):
        if key != _submission_key(job_log.number):
            job_log.journal.note(key, b"")


def last_number(journal: Journal) -> int:
    """Return the number of the newest job log, or 0 if there is none."""
    return _number(journal.get(LAST))


def numbers_kept(journal: Journal) -> list[int]:
    """Return the numbers of the recent logs, and of the older ones whose jobs are open, newest first."""
    last = last_number(journal)
    return [*range(last, max(0, last - JOB_LOGS_MAX), -1), *sorted(_overdue_numbers(journal), reverse=True)]


def numbers_after(journal: Journal, number: int) -> set[int]:
    """Return the later numbers that may have a log: the recent ones, and the older ones of announced jobs."""
    last = last_number(journal)
    older_numbers = (_number(value) for _, value in journal.items(BY_ID)) if number < last - JOB_LOGS_MAX else ()
    return {*range(max(number, last - JOB_LOGS_MAX) + 1, last + 1), *(old for old in older_numbers if old > number)}


def _overdue_numbers(journal: Journal) -> list[int]:
    return [_number(key.removeprefix(OVERDUE)) for key, _ in journal.items(OVERDUE)]


def read_job_log(journal: Journal, number: int) -> JobLog | None:
    """Read a job log, or return None if it does not exist. Unreadable records are counted and skipped."""
    records = list(journal.items(_prefix(number)))
    archived = journal.get(archive_key(number))
    if not (records or archived):
        return None
    job_log = JobLog(journal, number)
    for key, value in records:
        position = int.from_bytes(key[-PLACE_BYTES:], "big")
        try:
            record = stored.decode(value, Record, "a record of a job")
            job_log.add(record.at_ms, record.fact, position)
        except DamagedRecord:
            job_log.damaged += 1
            job_log.place = max(job_log.place, position)
    if archived:
        try:
            job_log.add_archived(stored.decode(archived, ArchivedJob, "a job of release 0.1.0"))
        except DamagedRecord:
            job_log.damaged += 1
    job_log.read_costs()
    if job_log.job is not None and not job_log.ended and "paid" not in job_log.details:
        try:
            job_log.delay = read_delay(journal, job_log.job)
        except DamagedRecord:
            job_log.is_delay_damaged = True
        if job_log.delay is not None and job_log.blocker is None:  # Release 0.6.0 logged its end apart from a wait's.
            job_log.blocker = delay_blocker(job_log.delay)
        job_log.task = (journal.get(TASK_PREFIX + job_log.job) or b"").decode(errors="replace")
    if job_log.job is not None and not job_log.ended:
        job_log.claimed_end = read_reported_end(journal, job_log.job)
    job_log.stop = read_stop(journal, number)
    job_log.is_unsaved = bool(journal.get(_unsaved_key(number))) and not job_log.is_deleted
    return job_log


def change_submission(job_log: JobLog, **changes: object) -> None:
    """Replace fields of a job's submission, durably. A process that follows the job meanwhile is not disturbed."""
    if job_log.placed is not None:
        job_log.placed = structs.replace(job_log.placed, **changes)
        record = Record(job_log.placed_at_ms, job_log.placed)
        job_log.journal.put(_submission_key(job_log.number), stored.encode(record))


def number_of(journal: Journal, job: JobId) -> int:
    """Return the number of the job that has or had this contract id, or 0 if there is none."""
    return _number(journal.get(BY_ID + job))


def read_job_logs(journal: Journal, limit: int) -> Iterator[JobLog]:
    """Return up to `limit` of the logs that `numbers_kept` names, newest first."""
    job_logs = (read_job_log(journal, number) for number in numbers_kept(journal))
    return islice((job_log for job_log in job_logs if job_log is not None), limit)


def number_named(journal: Journal, name: str) -> int:
    """Return the number of the job with this whole id or this numbered name, or 0 if there is none."""
    kind, _, digits = name.partition("-")
    number = int(digits) if digits.isascii() and digits.isdigit() and len(digits) < 2 * NUMBER_BYTES else 0
    if name.startswith(DRAFT):
        return number if number <= last_number(journal) else 0
    if kind == EVALUATION:  # A run may have such a name too.
        job_log = read_job_log(journal, number)
        return number if job_log is not None and job_log.name == name else 0
    with suppress(LocalError):
        return number_of(journal, JobId(parse_id(name, field="job_id")))
    return 0


def read_submissions(journal: Journal, limit: int | None = None) -> Iterator[tuple[int, Placed]]:
    """Yield the number and submission of each recent job, newest first. Only each log's first record is read."""
    for number in numbers_kept(journal)[:limit]:
        if value := journal.get(_submission_key(number)):
            with suppress(DamagedRecord):  # Such a job is still found by its id.
                event = stored.decode(value, Record, "a record of a job").fact
                if isinstance(event, Placed):
                    yield number, event


def archive_key(number: int) -> bytes:
    return ARCHIVED + number.to_bytes(NUMBER_BYTES, "big")


def _unsaved_key(number: int) -> bytes:
    return UNSAVED + number.to_bytes(NUMBER_BYTES, "big")


def _overdue_key(number: int) -> bytes:
    return OVERDUE + number.to_bytes(NUMBER_BYTES, "big")


def _submission_key(number: int) -> bytes:
    return _prefix(number) + (1).to_bytes(PLACE_BYTES, "big")


def _number(value: bytes | None) -> int:
    return int.from_bytes((value or b"")[:NUMBER_BYTES], "big")


def _prefix(number: int) -> bytes:
    return RECORDS + number.to_bytes(NUMBER_BYTES, "big")
