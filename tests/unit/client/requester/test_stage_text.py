"""Stages are worded from their fields, with the text that the records of earlier releases give."""

import re

import pytest

from cyxnode.client.network.display import MARKET, Display
from cyxnode.client.record.entries import RunEvent
from cyxnode.client.record.store import RunRecord
from cyxnode.client.requester.progress import metrics_text, stage_text
from cyxnode.protocol.loss_curve import LOSS_MAX
from cyxnode.scheduler.buyer.request import Stage
from cyxnode.scheduler.contract.events import facts_of, stage_of
from cyxnode.scheduler.contract.stage_facts import StageFacts
from support.market.chronicles import BOUND


class WithoutPrices(Display):
    shows_prices = False


def half(**facts):
    return StageFacts(done_units=4, total_units=8, **facts)


STAGES = [
    ("awarded", "11111111: the only bid: 2 CYX for 3 s of work", StageFacts(worker=44 * "1")),
    (*stage_of(BOUND), facts_of(BOUND)),
    ("claimed", "4 of at most 8 units", half(is_total_a_limit=True)),
    ("carried", "2 jurors approved the claim: 4 of 8 units", half(approvals=2)),
    ("carried", "the claim was paid unverified: 4 of 8 units", half()),
    ("checkpoint", "4 of 8 units", half()),
    ("going on", "4 units are done and paid", half()),
    ("paused", "4 of 8 units are done and paid: no node bid", half(reason="no node bid")),
    ("failed", "4 of 8 units are done: no node bid", half(reason="no node bid")),
    ("completed", "accepted and paid", StageFacts(is_accepted=True)),
]


@pytest.mark.parametrize("display", [MARKET, WithoutPrices()])
def test_a_stored_stage_needs_no_text_and_reads_as_before(tmp_path, display):
    record = RunRecord.create(tmp_path)
    for name, detail, facts in STAGES:
        unverified = name == "carried" and not facts.approvals
        is_shown_as_logged = facts.worker and display.shows_prices
        record.add(Stage(name, 0, detail if is_shown_as_logged else "reworded", unverified=unverified, facts=facts))
        older_event = RunEvent(at_ms=0, kind="stage", name=name, detail=detail, unverified=unverified)
        assert stage_text(record.events()[-1], display, "steps") == stage_text(older_event, display, "steps")


@pytest.mark.parametrize(("name", "unit"), [("claimed", "units"), ("carried", "units"), ("checkpoint", "steps")])
def test_only_computed_work_is_counted_in_steps(name, unit):
    """The chain bills a claim that ends at a failing step for more units than it has steps."""
    assert f"4 of 8 {unit}" in stage_text(Stage(name, 0, "", facts=half(approvals=1)), MARKET, "steps")[1]


@pytest.mark.parametrize("display", [MARKET, WithoutPrices()])
def test_a_success_has_one_word(display):
    stages = [
        Stage("carried", 0, "", unverified=True, facts=half()),
        Stage("paid", 0, "paid"),
        Stage("completed", 0, "", facts=StageFacts(is_accepted=True)),
    ]
    lines = [stage_text(stage, display) for stage in stages]
    assert [label for label, _ in lines] == ["computed", "refund", "completed"]
    assert not re.search("closed|accepted|settled|^paid", " ".join(text for _, text in lines))


def test_a_clamped_loss_is_shown_as_diverged():
    assert metrics_text({"loss": LOSS_MAX, "mae": 2e8}) == "loss diverged  mae 2e+08"
