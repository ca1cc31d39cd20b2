"""The chronicle of a job: what is written is what is read, whatever stands beside it in the journal."""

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
from cyxnode.scheduler.buyer.log.job_log import (
    BY_ID,
    LAST,
    RECORDS,
    begin_job_log,
    last_number,
    numbers_named,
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
    tell,
    told,
    write,
)  # fmt: skip
from support.training.training_orders import make_order


@pytest.mark.parametrize("state", STATES)
def test_what_was_told_is_read(state: str) -> None:
    journal = MemoryJournal()
    write(journal, STATES[state])
    records = [codec.decode(value, Record, max_bytes=10**6) for _, value in journal.items(RECORDS)]
    assert tuple(record.fact for record in records) == STATES[state]
    read = told(STATES[state])
    assert read.damaged == 0
    assert read.placed == PLACED and read.placed_at_ms == AT_MS


def test_a_settled_job_has_all_its_evidence() -> None:
    read = told(SETTLED)
    assert read.phase is JobPhase.SETTLED and read.ended
    assert read.name == base58(JOB) and set(read.opinions) == set(JURORS)
    assert tuple(read.evidence) == ("award", "claim")
    assert set(read.transactions) == {"accept"}
    assert set(read.declines) == {one.node for one in DECLINES}
    assert read.stages["submitted"] == AT_MS
    assert [phase.value for _, _, phase, _ in read.moves] == [
        "queued", "awarded", "running", "claimed", "carried", "settled",
    ]  # fmt: skip


def test_a_job_that_is_named_anew_keeps_no_evidence_of_the_worker_that_left() -> None:
    again = msgspec.structs.replace(NAMED, job=b"n" * 32)
    read = told((*STATES["claimed"], Reached("left", "its worker is silent"), again))
    assert read.job == again.job and len(read.jobs) == 2
    assert not read.evidence and read.bound is None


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


def test_names_are_found_by_their_beginning() -> None:
    journal = MemoryJournal()
    write(journal, STATES["draft"])
    write(journal, NAMED_ONLY)
    name = base58(JOB)
    assert numbers_named(journal, name) == numbers_named(journal, name[:3]) == {name: 2}
    assert numbers_named(journal, "draft-1") == {"draft-1": 1}
    assert numbers_named(journal, "draft-2") == {"draft-2": 2}, "an order keeps its number when it has an id"
    for nobody in ("draft-", "draft-0", "draft-3", "draft-x", "draft-" + "9" * 40, "draft-²", "0", name + "1"):
        assert numbers_named(journal, nobody) == {}


def test_progress_is_written_over(tmp_path: Path) -> None:
    journal = open_node_journal(tmp_path)
    chronicler = begin_job_log(journal)
    tell(chronicler, AT_MS, PLACED)
    for second in range(5):
        tell(chronicler, AT_MS + second, WORKED)
    read = read_job_log(journal, 1)
    assert read is not None and read.worked == (AT_MS + 4, WORKED)
    assert len(list(journal.items(RECORDS))) == 2
    journal.close()


def test_notes_are_bounded_and_nothing_else_is(monkeypatch: pytest.MonkeyPatch) -> None:
    journal = MemoryJournal()
    chronicler = begin_job_log(journal)
    for number in range(JOB_LOG_NOTES_MAX + 9):
        tell(chronicler, AT_MS, msgspec.structs.replace(TROUBLED, detail=str(number)))
    tell(chronicler, AT_MS, Reached("cancelled", "no bid"))
    tell(chronicler, AT_MS, Reached("going on"))
    read = read_job_log(journal, 1)
    assert read is not None and read.phase is JobPhase.CANCELLED and "going on" in read.stages
    assert read.notes == JOB_LOG_NOTES_MAX and read.shortened
    assert not told(SETTLED).shortened


def test_the_oldest_chronicle_makes_place(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(chronicle, "JOB_LOGS_MAX", 2)
    journal = MemoryJournal()
    for _ in range(2):
        write(journal, NAMED_ONLY)
    for _ in range(2):
        write(journal, STATES["draft"])
    assert [one.number for one in read_job_logs(journal, 10)] == [4, 3]
    assert read_job_log(journal, 1) is None and numbers_named(journal, base58(JOB)) == {}


def test_a_later_life_goes_on_where_the_last_one_ended() -> None:
    journal = MemoryJournal()
    number = write(journal, NAMED_ONLY)
    earlier = read_job_log(journal, number)
    assert earlier is not None
    tell(earlier, AT_MS + 10**6, Reached("cancelled", "no bid"))
    read = read_job_log(journal, number)
    assert read is not None and read.place == len(NAMED_ONLY) + 1
    assert read.phase is JobPhase.CANCELLED and read.ended_at_ms == AT_MS + 10**6


@given(st.binary(max_size=200), st.integers(0, 2**32 - 1))
def test_damaged_and_foreign_records_are_counted_and_passed_over(noise: bytes, place: int) -> None:
    journal = MemoryJournal()
    write(journal, NAMED_ONLY)
    journal.put(RECORDS + (1).to_bytes(8, "big") + (place | 2**20).to_bytes(4, "big"), noise)
    journal.put(RECORDS + JOB + bytes(4), b"1\tsettled\tof an earlier version")
    read = read_job_log(journal, 1)
    assert read is not None and read.name == base58(JOB)
    assert read.damaged == (1 if noise else 0)


def test_what_cannot_be_is_damage() -> None:
    journal = MemoryJournal()
    tell(begin_job_log(journal), AT_MS, Reached("s", "d" * 513))
    read = read_job_log(journal, 1)
    assert read is not None and read.damaged == 1


@given(st.binary(max_size=40), st.binary(max_size=40), st.binary(max_size=40))
def test_a_damaged_index_raises_nothing(last: bytes, key: bytes, value: bytes) -> None:
    journal = MemoryJournal()
    journal.put(LAST, last)
    journal.put(BY_ID + key, value)
    assert last_number(journal) < 2**64
    numbers_named(journal, "")
    assert list(read_job_logs(journal, 3)) == []


class FullDisk(MemoryJournal):
    """A disk that refuses what the machine's power must not lose, or everything."""

    def __init__(self, *, notes_too: bool) -> None:
        super().__init__()
        self.notes_too, self.durable = notes_too, list[bytes]()

    def put(self, key: bytes, value: bytes) -> None:
        self.durable.append(key)
        raise LocalError("no space left", field="data dir", fix="free some disk space")

    def note(self, key: bytes, value: bytes) -> None:
        if self.notes_too:
            self.put(key, value)
        super().put(key, value)


def record_on(journal: MemoryJournal) -> JobRecorder:
    record = JobRecorder(SystemClock(), journal, lambda news: None)
    return record


def test_a_disk_that_refuses_a_note_ends_no_job_but_one_that_refuses_a_step_does() -> None:
    record = record_on(FullDisk(notes_too=True))
    record.warn("a chain that is away")
    record.stage("bids", "3 heard")
    record.emit(Kept("award", b"raw"))
    with pytest.raises(LocalError, match="no space left"):
        record.stage("announced")
    with pytest.raises(LocalError, match="no space left"):
        record.place(Quote.of(JobRequest.of_flat(make_order(), {}, work_mflop=1, state_bytes=1)), "")


def test_only_the_id_and_the_steps_wait_for_the_disk() -> None:
    journal = FullDisk(notes_too=False)
    record = record_on(journal)
    record.stage("bids", "3 heard")
    record.emit(Sent("accept", "5" * 88))
    record.emit(Kept("award", b"raw"))
    assert journal.durable == []
    with pytest.raises(LocalError):
        record.emit(NAMED)
    assert len(journal.durable) == 1
