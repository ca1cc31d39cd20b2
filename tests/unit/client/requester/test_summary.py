"""Tests a job's summary and its timeline."""

from __future__ import annotations

from itertools import pairwise

import pytest

from cyxnode.client.requester.summary import PARTS, parts, phase_spans, summarise
from cyxnode.protocol.units import base58
from cyxnode.scheduler.contract.events import Reached
from support.market.chronicles import AT_MS, BOUND, ENDED, JOB, JURORS, SETTLED, STATES, WORKED, WORKER, job_log_of
from support.network.sample_messages import CLAIM_FILE

NOW_MS = AT_MS + 60_000


def test_a_settled_job_is_summarised_with_cost_worker_and_jurors() -> None:
    one = summarise(job_log_of(SETTLED), running=False)
    assert one.job_id == base58(JOB) and one.outcome == "completed" and not one.detached and one.reason == ""
    assert (one.cost_micro_cyx, one.price_micro_cyx, one.worker) == (1_428_000, BOUND.price, base58(WORKER))
    assert set(one.verified_by) == {base58(juror) for juror in JURORS}
    assert one.result == f"ipfs://{CLAIM_FILE.result}"
    assert one.completed_in_ms is not None and one.completed_in_ms > 0
    assert one.notes == () and one.progress == {}


@pytest.mark.parametrize("running", [True, False])
@pytest.mark.parametrize("state", STATES)
def test_every_state_can_be_listed(state: str, running: bool) -> None:
    one = summarise(job_log_of(STATES[state]), running=running)
    assert one.job_state and one.what == "training of 64 steps"
    assert one.detached == (not running and state not in ENDED)
    assert one.reason or one.detached or state not in ENDED - {"settled"}
    assert (one.cost_micro_cyx > 0) == (state == "settled")


def test_a_running_job_reports_its_progress() -> None:
    running = job_log_of(STATES["running"])
    running.worked = (NOW_MS, WORKED)
    assert summarise(running, running=True).progress["progress_ppm"] == 430_000


def test_the_parts_of_a_timeline_have_no_gaps() -> None:
    job_log = job_log_of(SETTLED)
    timeline = parts(job_log, NOW_MS)
    assert [one.name for one in timeline] == [name for name, _ in PARTS]
    assert timeline[0].began_ms == AT_MS
    assert all(one.began_ms + one.lasted_ms == later.began_ms for one, later in pairwise(timeline))
    assert sum(one.lasted_ms for one in timeline) == job_log.stages["completed"] - AT_MS


def test_the_work_lasts_until_the_last_instalment_is_claimed() -> None:
    working = (*STATES["running"], *map(Reached, ("claimed", "carried", "checkpoint")))
    assert parts(job_log_of(working), NOW_MS)[-1].name == "work"
    timeline = parts(job_log_of((*working, *map(Reached, ("claimed", "carried", "completed")))), NOW_MS)
    assert [(one.name, one.lasted_ms) for one in timeline[2:]] == [
        ("work", 4_000),
        ("judging", 1_000),
        ("payment", 1_000),
    ]


def test_an_unfinished_timeline_extends_to_now() -> None:
    timeline = parts(job_log_of(STATES["draft"]), NOW_MS)
    assert [(one.name, one.lasted_ms) for one in timeline] == [("purse", 60_000)]


def test_each_transition_has_its_cause_its_record_and_how_long_the_job_stayed() -> None:
    job_log = job_log_of(SETTLED)
    steps = phase_spans(job_log, NOW_MS)
    assert [one.state for one in steps] == ["draft", *(phase.value for _, _, phase, _ in job_log.moves)]
    assert all(one.cause and one.id.startswith("1.") for one in steps)
    assert steps[-1].lasted_ms is None
    assert sum(one.lasted_ms or 0 for one in steps) == job_log.ended_at_ms - AT_MS
    unfinished = phase_spans(job_log_of(STATES["running"]), NOW_MS)
    assert unfinished[-1].state == "running" and unfinished[-1].at_ms + (unfinished[-1].lasted_ms or 0) == NOW_MS
