"""A job log reads back as it was written, whatever else the journal contains."""

from __future__ import annotations

from pathlib import Path

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from cyxnode.client.world import SystemClock
from cyxnode.ledger.identity_journal import open_node_journal
from cyxnode.ledger.journal import MemoryJournal
from cyxnode.protocol.envelope import codec
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.limits.job import JOB_LOG_NOTES_MAX
from cyxnode.protocol.units import base58
from cyxnode.scheduler.buyer.log import job_log as chronicle
from cyxnode.scheduler.buyer.log.delays import TASK_PREFIX
from cyxnode.scheduler.buyer.log.job_log import (
    BY_ID,
    LAST,
    RECORDS,
    begin_job_log,
    last_number,
    number_named,
    read_job_log,
    read_job_logs,
)
from cyxnode.scheduler.buyer.log.phases import JobPhase
from cyxnode.scheduler.buyer.quote import Quote
from cyxnode.scheduler.buyer.recorder import JobRecorder
from cyxnode.scheduler.buyer.request import JobRequest
from cyxnode.scheduler.contract.events import Kept, Reached, Record, Sent
from support.market.chronicles import (
    AT_MS,
    DECLINES,
    JOB,
    JURORS,
    NAMED,
    NAMED_ONLY,
    PLACED,
    SETTLED,
    STATES,
    TROUBLED,
    WORKED,
    job_log_of,
    tell,
    write,
)  # fmt: skip
from support.training.training_orders import make_order


@pytest.mark.parametrize("state", STATES)
def test_written_events_are_read_back(state: str) -> None:
    journal = MemoryJournal()
    write(journal, STATES[state])
    records = [codec.decode(value, Record, max_bytes=10**6) for _, value in journal.items(RECORDS)]
    assert tuple(record.fact for record in records) == STATES[state]
    job_log = job_log_of(STATES[state])
    assert job_log.damaged == 0
    assert job_log.placed == PLACED and job_log.placed_at_ms == AT_MS


def test_a_settled_job_has_all_its_evidence() -> None:
    job_log = job_log_of(SETTLED)
    assert job_log.phase is JobPhase.SETTLED and job_log.ended
    assert job_log.name == base58(JOB) and set(job_log.opinions) == set(JURORS)
    assert tuple(job_log.evidence) == ("award", "claim")
    assert set(job_log.transactions) == {"accept"}
    assert set(job_log.declines) == {one.node for one in DECLINES}
    assert job_log.stages["submitted"] == AT_MS
    assert [phase.value for _, _, phase, _ in job_log.moves] == [
        "queued", "awarded", "running", "claimed", "carried", "settled",
    ]  # fmt: skip


def test_a_resold_job_drops_the_evidence_of_its_previous_worker() -> None:
    again = msgspec.structs.replace(NAMED, job=b"n" * 32)
    job_log = job_log_of((*STATES["claimed"], Reached("left", "its worker is silent"), again))
    assert job_log.job == again.job and len(job_log.jobs) == 2
    assert not job_log.evidence and job_log.bound is None


def test_orders_are_numbered_and_the_newest_comes_first(tmp_path: Path) -> None:
    journal = open_node_journal(tmp_path)
    for state in ("draft", "settled", "cancelled"):
        write(journal, STATES[state])
    journal.close()
    journal = open_node_journal(tmp_path)
    assert [one.number for one in read_job_logs(journal, 10)] == [3, 2, 1]
    assert [one.number for one in read_job_logs(journal, 2)] == [3, 2]
    assert [one.name for one in read_job_logs(journal, 10)] == ["draft-3", base58(JOB), "draft-1"]
    journal.close()


def test_jobs_are_found_by_id_or_draft_number() -> None:
    journal = MemoryJournal()
    write(journal, STATES["draft"])
    write(journal, NAMED_ONLY)
    name = base58(JOB)
    assert number_named(journal, name) == 2
    assert number_named(journal, "draft-1") == 1
    assert number_named(journal, "draft-2") == 2, "an order keeps its number when it has an id"
    for unknown_name in ("draft-", "draft-0", "draft-3", "draft-x", "draft-" + "9" * 40, "draft-²", "0", name + "1"):
        assert number_named(journal, unknown_name) == 0


def test_progress_overwrites_the_previous_progress_record(tmp_path: Path) -> None:
    journal = open_node_journal(tmp_path)
    writer = begin_job_log(journal)
    tell(writer, AT_MS, PLACED)
    for second in range(5):
        tell(writer, AT_MS + second, WORKED)
    job_log = read_job_log(journal, 1)
    assert job_log is not None and job_log.worked == (AT_MS + 4, WORKED)
    assert len(list(journal.items(RECORDS))) == 2
    journal.close()


def test_notes_are_limited_but_later_stages_are_still_recorded(monkeypatch: pytest.MonkeyPatch) -> None:
    journal = MemoryJournal()
    writer = begin_job_log(journal)
    for number in range(JOB_LOG_NOTES_MAX + 9):
        tell(writer, AT_MS, msgspec.structs.replace(TROUBLED, detail=str(number)))
    tell(writer, AT_MS, Reached("cancelled", "no bid"))
    tell(writer, AT_MS, Reached("going on"))
    job_log = read_job_log(journal, 1)
    assert job_log is not None and job_log.phase is JobPhase.CANCELLED and "going on" in job_log.stages
    assert job_log.notes == JOB_LOG_NOTES_MAX and job_log.shortened
    assert not job_log_of(SETTLED).shortened


def test_only_a_chat_s_log_is_deleted_once_it_is_old(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(chronicle, "JOB_LOGS_MAX", 2)
    journal = MemoryJournal()
    submission, named = NAMED_ONLY
    write(journal, (msgspec.structs.replace(submission, kind="converse"), named))
    journal.note(TASK_PREFIX + JOB, b"evaluating")
    for _ in range(4):
        write(journal, STATES["draft"])
    assert [number for number in range(1, 6) if read_job_log(journal, number)] == [2, 3, 4, 5]
    assert number_named(journal, base58(JOB)) == 0
    assert not list(journal.items(TASK_PREFIX))


def test_an_open_job_counts_as_recent_until_it_has_ended(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(chronicle, "JOB_LOGS_MAX", 2)
    journal = MemoryJournal()
    for state in ("running", "draft", "draft", "draft", "draft"):
        write(journal, STATES[state])
    assert [job_log.number for job_log in read_job_logs(journal, 10)] == [5, 4, 1]
    tell(read_job_log(journal, 1), AT_MS, Reached("failed", "its worker has left"))
    for _ in range(2):
        write(journal, STATES["draft"])
    assert [job_log.number for job_log in read_job_logs(journal, 10)] == [7, 6]
    assert number_named(journal, base58(JOB)) == 1


def test_a_repriced_job_can_be_renamed() -> None:
    journal = MemoryJournal()
    (submission,) = STATES["draft"]
    number = write(journal, (submission, msgspec.structs.replace(submission, price_limit=7, budget=9)))
    chronicle.change_submission(read_job_log(journal, number), name="renamed")
    changed = read_job_log(journal, number).placed
    assert (changed.name, changed.price_limit, changed.budget) == ("renamed", 7, 9)


def test_a_reopened_log_appends_after_its_last_record() -> None:
    journal = MemoryJournal()
    number = write(journal, NAMED_ONLY)
    earlier = read_job_log(journal, number)
    assert earlier is not None
    tell(earlier, AT_MS + 10**6, Reached("cancelled", "no bid"))
    job_log = read_job_log(journal, number)
    assert job_log is not None and job_log.place == len(NAMED_ONLY) + 1
    assert job_log.phase is JobPhase.CANCELLED and job_log.ended_at_ms == AT_MS + 10**6


@given(st.binary(max_size=200), st.integers(0, 2**32 - 1))
def test_damaged_records_are_counted_and_foreign_records_skipped(noise: bytes, place: int) -> None:
    journal = MemoryJournal()
    write(journal, NAMED_ONLY)
    journal.put(RECORDS + (1).to_bytes(8, "big") + (place | 2**20).to_bytes(4, "big"), noise)
    journal.put(RECORDS + JOB + bytes(4), b"1\tsettled\tof an earlier version")
    job_log = read_job_log(journal, 1)
    assert job_log is not None and job_log.name == base58(JOB)
    assert job_log.damaged == (1 if noise else 0)


def test_a_record_with_an_oversized_field_counts_as_damaged() -> None:
    journal = MemoryJournal()
    tell(begin_job_log(journal), AT_MS, Reached("s", "d" * 513))
    job_log = read_job_log(journal, 1)
    assert job_log is not None and job_log.damaged == 1


@pytest.mark.slow
@given(st.binary(max_size=40), st.binary(max_size=40), st.binary(max_size=40))
def test_a_damaged_index_raises_nothing(last: bytes, key: bytes, value: bytes) -> None:
    journal = MemoryJournal()
    journal.put(LAST, last)
    journal.put(BY_ID + key, value)
    assert last_number(journal) < 2**64
    number_named(journal, "")
    assert list(read_job_logs(journal, 3)) == []


class FullDisk(MemoryJournal):
    """A journal whose durable writes fail. With `notes_too`, all writes fail."""

    def __init__(self, *, notes_too: bool) -> None:
        super().__init__()
        self.notes_too = notes_too
        self.durable = list[bytes]()

    def put(self, key: bytes, value: bytes) -> None:
        self.durable.append(key)
        raise LocalError("no space left", field="data dir", fix="free some disk space")

    def note(self, key: bytes, value: bytes) -> None:
        if self.notes_too:
            self.put(key, value)
        super().put(key, value)


def record_on(journal: MemoryJournal) -> JobRecorder:
    record = JobRecorder(SystemClock(), journal, lambda update: None)
    return record


def test_a_failed_note_is_tolerated_but_a_failed_durable_write_raises() -> None:
    record = record_on(FullDisk(notes_too=True))
    record.warn("a chain that is away")
    record.stage("bids", "3 heard")
    record.emit(Kept("award", b"raw"))
    with pytest.raises(LocalError, match="no space left"):
        record.stage("announced")
    with pytest.raises(LocalError, match="no space left"):
        record.place(Quote.of(JobRequest.of_flat(make_order(), {}, work_mflop=1, state_bytes=1)), "")


def test_the_job_id_is_written_durably_and_notes_are_not() -> None:
    journal = FullDisk(notes_too=False)
    record = record_on(journal)
    record.stage("bids", "3 heard")
    record.emit(Sent("accept", "5" * 88))
    record.emit(Kept("award", b"raw"))
    assert journal.durable == []
    with pytest.raises(LocalError):
        record.emit(NAMED)
    assert len(journal.durable) == 1
