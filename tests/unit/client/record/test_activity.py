"""The words for what a job is doing, and how often a log repeats them."""

from dataclasses import replace
from datetime import datetime

import pytest
from msgspec import structs

from cyxnode.cli.submit.render import waterfall
from cyxnode.client.record.activity import JobActivity, entry_activity
from cyxnode.client.record.run_view import contract_activity, job_activity
from cyxnode.client.requester.explanation import explain
from cyxnode.client.requester.progress import JobProgress
from cyxnode.protocol.messages.queue import QueueEntry
from cyxnode.scheduler.buyer.log.costs import ContractRecord, write_contract
from cyxnode.scheduler.buyer.log.delays import Delay, delay_blocker
from cyxnode.scheduler.buyer.request import Measured, Stage
from support.market.chronicles import (
    AT_MS,
    BOUND,
    CONTRACT,
    JOB,
    LOST,
    NAMED,
    NAMED_ONLY,
    PLACED,
    RUNNING,
    WORKER,
    job_log_of,
)

EVENING_MS = int(1_000 * datetime(2027, 1, 15, 21, 0).timestamp())
MINUTE_MS = 60_000
DAY_MS = 86_400_000


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        ({"position": 2, "starts_at_ms": 40 * MINUTE_MS}, "queued, second, starts about 21:40"),
        ({"position": 1, "starts_at_ms": 190 * MINUTE_MS}, "queued, next, starts about 00:10 tomorrow"),
        ({"position": 11, "starts_at_ms": 3 * DAY_MS}, "queued, number 11, starts about 21:00 on Mon 18 Jan"),
        ({"position": 1, "starts_at_ms": 5_000}, "queued, next, starts soon"),
        ({"position": 3, "reason": "a game\x1b"}, "queued, third, start time unknown (a game·)"),
        ({"starts_at_ms": 2**53 - 1}, "queued, start time unknown"),
        (
            {"state": "downloading", "download_bytes": 10**8, "position": 2, "starts_at_ms": 40 * MINUTE_MS},
            "downloading, 0 kB of 100.0 MB, then second in the queue, starts about 21:40",
        ),
        ({"state": "running", "progress_ppm": 999_999}, "running, 99 % done"),
        (
            {"state": "paused", "reason": "night", "starts_at_ms": 60 * MINUTE_MS},
            "paused, night, continues about 22:00",
        ),
        (
            {"state": "downloading", "downloaded_bytes": 10**8, "download_bytes": 7 * 10**8, "bytes_per_s": 2 * 10**6},
            "downloading, 100.0 MB of 700.0 MB at 2.0 MB/s, 5 min left",
        ),
    ],
)
def test_times_are_local_even_if_the_workers_clock_is_wrong(fields, text):
    entry = QueueEntry(job=JOB, buyer=WORKER, home="ada", kind="train", **{"state": "queued", **fields})
    assert str(entry_activity(entry, sent_at_ms=0, now_ms=EVENING_MS)) == text


@pytest.mark.parametrize(
    ("changes", "reported_state", "state", "command"),
    [
        ({"paid_units": 64}, "running", "ready", "cyxnode job result"),
        ({"paid_units": 64, "closed": True}, "worker offline", "ready", "cyxnode job result"),
        ({"paid_units": 32, "closed": True}, "worker offline", "stopped", "cyxnode job result"),
        ({}, "paused", "paused", "cyxnode queue"),
        ({}, "worker offline", "worker offline", "cyxnode queue"),
        ({}, "unknown", "unknown", "cyxnode job explain"),
    ],
)
def test_the_contract_of_a_detached_job_counts_before_its_workers_report(changes, reported_state, state, command):
    job_log = job_log_of(RUNNING)
    contract = replace(CONTRACT, **changes)
    job_log.costs.contracts[JOB] = ContractRecord(job=JOB, status="open", contract=contract)
    explanation = explain(job_log, AT_MS, running=False, report=JobActivity(reported_state))
    assert explanation.view.activity.state == state
    assert explanation.view.activity.next_command.startswith(command)
    assert "is computing" not in explanation.why


@pytest.mark.parametrize(
    ("before", "notes"), [(NAMED_ONLY, ()), (LOST, ("it has had 2 contracts: each replaced worker closes its own",))]
)
def test_only_a_second_contract_is_explained_as_a_replaced_worker(before, notes):
    """Each run of a sweep gets an id before its auction, and another one for it."""
    job_log = job_log_of((*before, structs.replace(NAMED, job=WORKER), BOUND))
    assert explain(job_log, AT_MS, running=True).notes == notes


def test_the_contracts_of_an_evaluation_are_not_explained_as_replaced_workers():
    job_log = job_log_of((structs.replace(PLACED, kind="eval"),))
    for job in (JOB, WORKER):
        write_contract(job_log.journal, job_log.number, ContractRecord(job=job, status="ended", contract=CONTRACT))
    job_log.read_costs()
    assert len(job_log.account.started) == 2
    assert explain(job_log, AT_MS, running=True).notes == ()


def test_an_old_report_is_not_shown_as_current():
    job_log = job_log_of(RUNNING)
    job_log.delay = Delay(state="queued", heard_at_ms=EVENING_MS, position=2, starts_at_ms=EVENING_MS)
    job_log.blocker = delay_blocker(job_log.delay)
    activity = job_activity(job_log, EVENING_MS + DAY_MS, running=False)
    assert activity.state == "unknown" and activity.detail.endswith("it was queued at 21:00 yesterday")
    assert job_activity(job_log, EVENING_MS + DAY_MS, running=True).detail == "second, start time unknown"


def test_short_completions_are_ready():
    contract = replace(CONTRACT, paid_units=5, closed=True)
    assert str(contract_activity(contract, "infer")) == "ready, kept by its worker until you fetch it"


def test_the_time_in_the_queue_does_not_count_as_work():
    timeline_ms = {"started": 5, "running": 100, "carried": 110}
    assert waterfall(timeline_ms | {"queued": 6}) == [("wait to start", 5, 95), ("work", 100, 10)]
    assert waterfall(timeline_ms | {"worker paused": 50}) == [("work", 5, 105)]


def log_of_delay(progress, state, seconds):
    """Return the log of a delay that the worker reports every ten seconds."""
    lines = []
    for now_s in range(0, seconds, 10):
        delay = Delay(state=state, heard_at_ms=AT_MS + 1_000 * now_s, done_bytes=now_s * 10**6, total_bytes=10**9)
        stage = Stage(delay.stage, delay.heard_at_ms, delay.detail, delay=delay)
        lines += [progress.stage_line(stage)] * progress.is_news(stage)
        lines += progress.update(stage, now_s) + progress.due_lines(now_s)
    return lines


def test_a_paused_night_fills_no_log_and_is_not_called_silence():
    progress = JobProgress(total=100)
    progress.update(Measured(0.1, 10, 0, {"loss": 1.5}, {}, 11.0, 0.1), 0)
    lines = log_of_delay(progress, "paused", 28_800)
    assert {label for label, _ in lines} == {"paused"} and len(lines) < 25
    progress.update(Stage("running", 0, ""), 28_800)
    assert progress.status(28_801).startswith("step 10/100  loss 1.5") and progress.status(28_801).endswith("left")


def test_a_download_gets_a_new_line_at_least_once_a_minute():
    lines = log_of_delay(JobProgress(), "downloading", 600)
    assert 10 <= len(set(lines)) == len(lines) < 25


def test_a_download_before_the_contract_ends_with_its_start():
    progress = JobProgress()
    progress.update(Stage("awarded", 0, ""), 0)
    log_of_delay(progress, "downloading", 20)
    assert progress.status(20).startswith("downloading, 10.0 MB of")
    progress.update(Stage("started", 0, ""), 20)
    assert progress.status(20) == "working"
