"""The index of records follows the journal, forgets no job, and answers without reading old logs."""

from __future__ import annotations

import os
from contextlib import closing

import pytest
from msgspec.structs import replace

from cyxnode.client.record import job_records
from cyxnode.client.record.entries import RunLink, RunSettings
from cyxnode.client.record.job_record import Ending, Selection
from cyxnode.client.record.job_records import INDEX_FILE
from cyxnode.client.record.legacy import forgotten_runs
from cyxnode.client.record.store import RunRecord
from cyxnode.client.requester.job_index import ALL, JobIndex, open_job_index
from cyxnode.ledger.identity_journal import open_buyer_journal, read_journal
from cyxnode.ledger.journal import MemoryJournal
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.units import base58
from cyxnode.scheduler.buyer.log import job_log as job_logs
from cyxnode.scheduler.buyer.log.job_log import begin_job_log, delete_job_log, read_job_log
from cyxnode.scheduler.buyer.log.phases import Outcome
from cyxnode.scheduler.buyer.request import Stage
from cyxnode.scheduler.contract.events import Reached, stage_of
from support.market.chronicles import AT_MS, NAMED, PLACED, STATES, tell, write


def job_id(number):
    return number.to_bytes(2, "big") * 16


def add(journal, state="settled", **submission):
    """Write a job's log under a new id, and return that id."""
    job = job_id(1_000 + job_logs.last_number(journal))
    events = [replace(event, job=job) if event == NAMED else event for event in STATES[state][1:]]
    write(journal, (replace(PLACED, **submission), *events))
    return base58(job)


def names(job_index, **selection):
    return [record.name for record in job_index.newest(Selection(**selection), 99)]


@pytest.fixture
def journal():
    return MemoryJournal()


@pytest.fixture
def job_index(tmp_path, journal):
    return JobIndex(tmp_path, journal)


@pytest.fixture
def few_logs(monkeypatch):
    for module in (job_logs, job_records, forgotten_runs):
        monkeypatch.setattr(module, "JOB_LOGS_MAX", 4)


def test_records_are_selected_by_kind_name_key_and_outcome(job_index, journal):
    add(journal, name="good")
    add(journal, "failed", name="bad")
    add(journal, "running", name="open", kind="script")
    job_index.records.update(job_index.find_record("bad").id, key="ada")
    assert names(job_index) == ["open", "bad", "good"]
    assert names(job_index, kind="train") == ["bad", "good"]
    assert names(job_index, outcome=Outcome.FAILED) == names(job_index, key="ada") == ["bad"]
    assert names(job_index, is_open=True) == ["open"]
    assert names(job_index, before=job_index.find_record("bad").id) == ["good"]
    tell(read_job_log(journal, 3), AT_MS + 99_000, Reached("failed", "its worker has left"))
    assert names(job_index, outcome=Outcome.FAILED) == ["open", "bad"]
    assert names(job_index, is_open=True) == []


def test_a_chat_is_in_no_list_but_is_found_by_its_id(job_index, journal):
    chat = add(journal, kind="converse")
    assert names(job_index) == []
    assert job_index.find(chat[:10]).name == chat
    with pytest.raises(LocalError, match="is a contract of a chat"):
        job_index.find_record(chat)


@pytest.mark.parametrize("is_indexed_early", [False, True])
@pytest.mark.parametrize("later_kind", ["converse", "train"])
def test_later_jobs_do_not_push_a_run_out(few_logs, job_index, journal, later_kind, is_indexed_early):
    first = add(journal, name="baseline")
    if is_indexed_early:
        assert names(job_index) == ["baseline"]
    for _ in range(11):
        add(journal, kind=later_kind)
    record = job_index.find_record("baseline")
    assert job_index.find(first[:8]).name == job_index.find(record.id).name == first
    assert job_index.summary(record).outcome == "completed"
    assert len(names(job_index)) == (1 if later_kind == "converse" else 12)


def test_a_list_reads_only_the_logs_that_may_have_changed(job_index, journal, monkeypatch):
    for _ in range(200):
        add(journal)
    add(journal, "running")
    names(job_index)
    numbers = []
    monkeypatch.setattr(
        job_records, "read_job_log", lambda j, number: numbers.append(number) or read_job_log(j, number)
    )
    names(job_index)
    assert set(numbers) == {201}


def test_the_shares_of_a_run_are_one_record_with_their_whole_cost(job_index, journal, tmp_path):
    run = RunRecord.create(tmp_path)
    assert names(job_index) == []
    jobs = [add(journal, name="wide", run=RunLink(run.id, 8, node, round_index=0).encode()) for node in range(2)]
    (record,) = job_index.newest(ALL, 9)
    summary = job_index.summary(record)
    assert (record.id, summary.job_ids, summary.outcome) == (run.id, tuple(jobs), "completed")
    assert summary.cost_micro_cyx == 2 * job_index.find(jobs[0]).cost > 0
    run.set_outcome(Outcome.FAILED, "round 2 lacks examples")
    summary = job_index.summary(job_index.find_record("wide"))
    assert (summary.outcome, summary.reason) == ("failed", "round 2 lacks examples")
    assert names(job_index, outcome=Outcome.FAILED) == ["wide"]


def test_a_record_that_a_gateway_leads_is_preparing_then_saving_then_ended(job_index, journal, tmp_path):
    run = RunRecord.create(tmp_path, name="api", key="ada", is_led=True)

    def label():
        return job_index.summary(job_index.find_record(run.id)).view.label

    assert label() == "preparing"
    add(journal, name="api", run=RunLink(run.id, 8).encode())
    assert label() == "saving"
    run.update(is_led=False, ending=Ending(Outcome.FAILED, AT_MS, "the disk is full"))
    assert label() == "failed"
    assert names(job_index, key="ada") == ["api"]


def test_nothing_is_paid_for_a_run_that_has_ended_without_a_job(job_index, tmp_path):
    run = RunRecord.create(tmp_path, is_led=True)
    assert job_index.summary(job_index.find_record(run.id)).verification.verdict == "undecided"
    run.update(is_led=False, ending=Ending(Outcome.FAILED, AT_MS, "the data has no rows"))
    assert job_index.summary(job_index.find_record(run.id)).verification.verdict == "nothing paid"


def test_a_sweep_s_name_stands_for_its_runs(job_index, journal, tmp_path):
    runs = [RunRecord.create(tmp_path, name=f"rates-{n}", sweep="rates") for n in (1, 2)]
    assert job_index.summary(job_index.find_record("rates-2")).view.label == "stopped"
    assert [record.id for record in job_index.find_records(["rates", "rates-1"])] == [run.id for run in runs]
    assert "rates" in job_index.run_names()


def test_a_draft_is_listed_until_it_is_deleted_or_joins_its_run(job_index, journal, tmp_path):
    add(journal, "draft", name="refused", is_draft=True)
    add(journal, "draft", name="kept", is_draft=True)
    assert names(job_index) == ["kept", "refused"]
    run = RunRecord.create(tmp_path)
    delete_job_log(read_job_log(journal, 1))
    job_logs.change_submission(read_job_log(journal, 2), run=RunLink(run.id, 8).encode())
    assert [(record.id, record.name) for record in job_index.newest(ALL, 9)] == [(run.id, "kept")]


def test_a_number_that_gets_its_log_late_is_indexed(job_index, journal):
    late_log = begin_job_log(journal)
    add(journal, name="fast")
    assert names(job_index) == ["fast"]
    tell(late_log, AT_MS - 1, replace(PLACED, name="slow"))
    assert names(job_index) == ["fast", "slow"]


@pytest.mark.parametrize("states", [["named"], ["draft"], ["named", "draft"], ["named", None]])
def test_a_new_journal_does_not_inherit_the_records_of_a_deleted_one(states, job_index, journal, tmp_path):
    for name in "abc":
        add(journal, name=name)
    job_index.records.update(job_index.find_record("a").id, key="ada")
    new_journal = MemoryJournal()
    for state in states:
        new_log = begin_job_log(new_journal)
        for event in (replace(PLACED, name="new"), *STATES[state][1:]) if state else ():
            tell(new_log, AT_MS + 99_000, event)
    records = JobIndex(tmp_path, new_journal).newest(ALL, 9)
    assert [(record.name, record.key) for record in records] == [("new", "") for state in states if state]


def test_an_old_snapshot_does_not_undo_what_a_newer_reader_has_indexed(tmp_path):
    with closing(open_buyer_journal(tmp_path / "journal")) as journal:
        add(journal, "draft", name="night", is_draft=True)
        with read_journal(tmp_path / "journal") as snapshot:
            run = RunRecord.create(tmp_path)
            job_log = read_job_log(journal, 1)
            job_logs.change_submission(job_log, run=RunLink(run.id, 8).encode(), is_draft=False)
            tell(job_log, AT_MS + 1_000, NAMED)
            assert JobIndex(tmp_path, journal).find_record("night").id == run.id
            assert JobIndex(tmp_path, snapshot).records.get(run.id).numbers == (1,)


def test_jobs_are_listed_although_the_index_is_damaged(job_index, journal, tmp_path, capsys):
    add(journal, name="night")
    (tmp_path / INDEX_FILE).write_bytes(os.urandom(4_096))
    assert names(job_index) == ["night"]
    assert "if you delete it, it is rebuilt" in "".join(capsys.readouterr())


@pytest.mark.parametrize("state", ["settled", "failed", "unsold"])
def test_a_run_that_an_earlier_release_has_forgotten_is_found_again(few_logs, tmp_path, state):
    identity = tmp_path / "requester"
    run = RunRecord.create(identity)
    run.set_settings(RunSettings(kind="train", spec={"run_name": "baseline"}))
    for second, event in enumerate(STATES[state]):
        stage, detail = stage_of(event)
        if stage:
            run.add(Stage(stage, AT_MS - 99_000 + 1_000 * second, detail))
    run.add_losses({1: 2.0, 2: 1.5})
    (identity / INDEX_FILE).unlink()
    with closing(open_buyer_journal(identity / "journal")) as journal:
        for _ in range(6):
            add(journal, kind="converse")
    for _ in range(2):
        with open_job_index(tmp_path, "requester") as job_index:
            (record,) = job_index.newest(ALL, 9)
            job_log = job_index.find("baseline")
            assert (record.id, job_log.job) == (run.id, NAMED.job)
            assert job_index.summary(record).outcome == state.replace("settled", "completed")
            assert job_index.record(job_log).curves()["loss"].values == [2.0, 1.5]


def test_the_outcome_of_an_earlier_release_s_run_on_several_nodes_is_kept(job_index, journal, tmp_path):
    run = RunRecord.create(tmp_path)
    run.set_documents({"outcome": Outcome.STOPPED_EARLY})
    (tmp_path / INDEX_FILE).unlink()
    add(journal, name="wide", run=RunLink(run.id, 8, round_index=0).encode())
    assert job_index.summary(job_index.find_record("wide")).outcome == "stopped early"
