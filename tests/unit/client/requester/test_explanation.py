"""A job has a useful explanation in every state, even if its event log is incomplete."""

from __future__ import annotations

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cyxnode.cli.job.text import explanation_lines
from cyxnode.client.requester.explanation import Explanation, explain
from cyxnode.protocol.limits.job import JOB_LOG_NOTES_MAX
from cyxnode.scheduler.buyer.log.costs import ContractRecord
from cyxnode.scheduler.buyer.log.stops import CANCELLED
from cyxnode.scheduler.contract.events import Reached, Troubled
from support.market.chronicles import (
    AT_MS,
    CONTRACT,
    ENDED,
    NAMED,
    PLACED,
    QUEUED,
    STATES,
    TROUBLED,
    WORKED,
    job_log_of,
)

NOW_MS = AT_MS + 30_000
LATE_MS = AT_MS + 3_600_000
CHAINS = {
    "not asked": (None, ""),
    "away": (None, "the RPC server did not answer"),
    "working": (CONTRACT, ""),
    "under notice": (replace(CONTRACT, paid_units=32, notice_slot=9_100), ""),
    "closed": (replace(CONTRACT, paid_units=32, closed=True), ""),
    "finished": (replace(CONTRACT, paid_units=64, closed=True), ""),
}
"""The contract as it was last read, and the reason why the chain cannot be read now."""


def explain_with_chain(job_log, chain: str, *, running: bool = False) -> Explanation:
    contract, problem = CHAINS[chain]
    if contract is not None and job_log.bound is not None and job_log.job is not None and not job_log.ended:
        job_log.costs.contracts[job_log.job] = ContractRecord(job=job_log.job, status="open", contract=contract)
    return explain(job_log, NOW_MS, running=running, chain_problem=problem)


def assert_complete(one: Explanation) -> None:
    """Assert that an explanation gives a cause, and either a bounded wait or advice."""
    texts = [one.why, one.waits_for, one.then, *one.advice, *one.notes]
    texts += [text for cause in one.causes for text in (cause.reason, cause.said, cause.advice)]
    assert one.why
    assert not [text for text in texts if "unknown" in text or "None" in text or "\n" in text]
    assert bool(one.waits_for) or not one.then
    assert one.waits_for or one.advice, "nothing to wait for and nothing to do"
    assert one.until_ms is None or one.waits_for
    assert all(cause.count > 0 and cause.advice for cause in one.causes)


@pytest.mark.parametrize("now_ms", [AT_MS, NOW_MS, LATE_MS])
@pytest.mark.parametrize("state", STATES)
def test_every_state_is_explained_while_submit_is_up(state: str, now_ms: int) -> None:
    one = explain(job_log_of(STATES[state]), now_ms, running=True)
    assert_complete(one)
    assert (one.view.state == "ended") == (state in ENDED) == (not one.waits_for)


@pytest.mark.parametrize("chain", CHAINS)
@pytest.mark.parametrize("state", STATES)
def test_every_state_is_explained_when_submit_is_gone(state: str, chain: str) -> None:
    read = job_log_of(STATES[state])
    one = explain_with_chain(read, chain)
    assert_complete(one)
    if state in ENDED:
        assert one == explain(read, NOW_MS, running=False)
    else:
        assert (CHAINS[chain][1] in one.why) and (one.view.state != "running")
        assert one.why.startswith("its worker is silent") or state != "lost" or chain == "finished"
        assert read.job is None or any("cyxnode job result" in advice for advice in one.advice)


@given(st.sets(st.integers(0, 30)), st.sampled_from(sorted(STATES)), st.booleans(), st.sampled_from(sorted(CHAINS)))
def test_an_event_log_with_gaps_is_still_explained(lost: set[int], state: str, running: bool, chain: str) -> None:
    remaining_records = tuple(fact for place, fact in enumerate(STATES[state]) if place not in lost)
    if not remaining_records:
        return
    read = job_log_of(remaining_records)
    read.damaged = len(STATES[state]) - len(remaining_records)
    one = explain_with_chain(read, chain, running=running)
    assert_complete(one)
    if read.damaged:
        assert any("cannot be read" in note for note in one.notes)


def test_a_job_without_any_response_suggests_the_doctor() -> None:
    alone = (PLACED, NAMED, Reached("announced"))
    one = explain(job_log_of(alone), NOW_MS, running=True)
    assert "no node has answered" in one.why and any("cyxnode doctor" in text for text in one.advice)


def test_declines_are_counted_with_a_hint_and_what_to_do() -> None:
    price, busy = explain(job_log_of(QUEUED), NOW_MS, running=True).causes
    assert (price.count, price.reason, price.said) == (2, "PRICE", "from 0.03 CYX here")
    assert (busy.count, busy.label) == (1, "busy") and "cyxnode network status" in busy.advice


def test_running_work_is_explained_with_its_progress() -> None:
    one = explain(replace(job_log_of(STATES["running"]), worked=(NOW_MS - 2_000, WORKED)), NOW_MS, running=True)
    assert "43.0 %, 2 s ago" in one.why and one.until_ms is None


def test_paid_instalments_and_a_notice_are_mentioned() -> None:
    paid = (*STATES["carried"], Reached("checkpoint", "32 of 64 units"))
    one = explain(job_log_of(paid), NOW_MS, running=True)
    assert "paid so far: 32 of 64 units" in one.why and any("job checkpoint" in text for text in one.advice)
    one = explain(job_log_of((*paid, Reached("notice", "the worker is late"))), NOW_MS, running=True)
    assert_complete(one)
    assert "given notice: the worker is late" in one.why and "closed" in one.then
    away = explain_with_chain(job_log_of(STATES["running"]), "under notice")
    assert "given notice; 32 of 64 units are paid" in away.why


def test_the_latest_error_and_a_full_event_log_are_noted() -> None:
    read = job_log_of((*STATES["running"], TROUBLED))
    assert any("the chain is away" in note for note in explain(read, NOW_MS, running=True).notes)
    read.notes = JOB_LOG_NOTES_MAX
    assert any("event log is full" in note for note in explain(read, NOW_MS, running=True).notes)


@pytest.mark.parametrize("running", [True, False])
def test_the_lack_of_jurors_is_stated_once(running):
    report = "the worker waits to claim: 0 of 1 capable jurors are online"
    wait = Reached("no jurors", f"1 computed instalment waits (as reported: {report})")
    for problem in report, "the disk is full":
        job_log = job_log_of((*STATES["running"], Troubled(f"worker 9tVM8UkE: {problem}"), wait))
        text = "\n".join(explanation_lines("job", explain(job_log, NOW_MS, running=running), NOW_MS))
        assert text.count(report) == text.count(problem) == 1


def test_a_cancelled_job_whose_contract_has_closed_is_not_offered_again():
    job_log = replace(job_log_of(STATES["running"]), stop=CANCELLED)
    explanation = explain_with_chain(job_log, "closed")
    assert (explanation.view.state, explanation.then) == ("cancelling", "it ends")
    assert ["cyxnode job result" in advice for advice in explanation.advice] == [True]


@pytest.mark.parametrize("running", [True, False])
@pytest.mark.parametrize("stages", [(), (Reached("queued", "position 1"),), (Reached("worker silent", "no answer"),)])
def test_a_cancelled_job_with_an_open_contract_only_waits_for_its_end(stages, running):
    job_log = replace(job_log_of((*STATES["running"], *stages)), stop=CANCELLED)
    explanation = explain(job_log, NOW_MS, running=running)
    assert explanation.why.startswith("it is cancelled") and explanation.then == "it ends"
    assert "the end of the notice period" in explanation.waits_for
    assert ["cyxnode job result" in advice for advice in explanation.advice] == [True] * (not running)


def test_what_a_worker_says_between_two_steps_is_explained():
    job_log = replace(job_log_of(STATES["running"]), task="no new step for a while")
    assert "no new step for a while" in explain(job_log, NOW_MS, running=True).why
