"""A declined job is explained in words with a valid fix, and never by the name of a Reason."""

from __future__ import annotations

import re

import pytest

from cyxnode.cli.job.text import explanation_json, explanation_lines
from cyxnode.client.requester.explanation import explain
from cyxnode.client.requester.summary import summarise
from cyxnode.node.status.diagnosis import NodeFacts, diagnose
from cyxnode.protocol.errors import with_fix
from cyxnode.protocol.limits.shared import TEXT_MAX_CHARS
from cyxnode.protocol.limits.trade import HINT_MAX_CHARS
from cyxnode.protocol.messages.trade import NoBid, Reason
from cyxnode.scheduler.buyer.auction.declines import why_unsold
from cyxnode.scheduler.contract.decline_text import DECLINES, PASSED_OVER
from cyxnode.scheduler.contract.events import Declined, Reached
from cyxnode.scheduler.worker.bidding.bid_log import BidOutcome
from cyxnode.scheduler.worker.bidding.quoting import Unfit
from support.market.chronicles import AT_MS, NAMED, PLACED, job_log_of

CODE = re.compile(rf"\b({'|'.join([*Reason.__members__, PASSED_OVER, 'UNSOLD'])})\b")
NODE = bytes(32)


@pytest.mark.parametrize("reason", Reason)
def test_every_view_shows_the_cause_and_a_fix_but_no_reason_code(reason):
    hint = "its own words"
    text = DECLINES[reason]
    unsold = with_fix(
        *why_unsold("no node bid", {NODE: reason.name}, {NODE: NoBid(NODE, reason, hint)}, cancelled=False)
    )
    assert unsold == f"no node bid (1 node {text.label}): {hint} (fix: {text.buyer})"
    messages = [unsold, str(Unfit(reason, hint))]
    for event in (Declined(NODE, reason.name, hint), Declined(NODE, PASSED_OVER, hint, reason.name)):
        log = job_log_of((PLACED, NAMED, Reached("announced"), event))
        explanation = explain(log, AT_MS, running=True)
        lines = "\n".join(explanation_lines("job", explanation, AT_MS))
        assert hint in lines and text.buyer in lines
        assert explanation_json("job", explanation)["nodes"][0]["reason"] == event.reason, "programs keep the code"
        messages += [lines, summarise(log, running=True).reason]
    outcome = BidOutcome(AT_MS, NODE, "declined", reason=reason, hint=hint)
    for finding in diagnose(NodeFacts(name="node", now_ms=AT_MS, started_at_ms=0, outcomes=[outcome])):
        assert hint in finding.text and finding.fix
        messages += [finding.text, finding.fix]
    assert not CODE.search("\n".join(messages))


def test_a_stated_wait_is_shown_after_the_hint():
    decline = NoBid(NODE, Reason.BUSY, "another job is running", wait_s=420)
    cause, _ = why_unsold("no node bid", {NODE: "BUSY"}, {NODE: decline}, cancelled=False)
    assert cause == "no node bid (1 node busy): another job is running, for about 7 min"


@pytest.mark.parametrize(
    ("code", "hint", "label"),
    [
        ("SLOW", "the worker could not download your data: connection reset", "too slow"),
        ("BUSY", "another job is using the GPU; it can run in about 5 minutes", "busy"),
        ("ORDER", "the provider runs 0.5.0, and needs an update to 0.6.0", "rejecting the job"),
        ("NO_SUCH_REASON", "its own words", "declining"),
    ],
)
def test_a_decline_in_the_job_log_of_an_earlier_release_is_explained(code, hint, label):
    log = job_log_of((PLACED, NAMED, Reached("announced"), Declined(NODE, code, hint)))
    (cause,) = explain(log, AT_MS, running=True).causes
    assert (str(cause), bool(cause.advice)) == (f"1 node {label}: {hint}", True)


def test_an_owner_who_declined_a_long_script_is_told_to_raise_the_limit_and_not_to_give_consent():
    hint = "its owner limits a script to 5 min"
    outcome = BidOutcome(AT_MS, NODE, "declined", reason=Reason.SCRIPT_TIME_LIMIT, hint=hint)
    (finding,) = diagnose(NodeFacts(name="node", now_ms=AT_MS, started_at_ms=0, outcomes=[outcome]))
    assert finding.fix == "To run longer scripts, raise --script-time-limit."


def test_long_hints_never_push_the_counts_or_the_fix_out_of_a_job_log():
    reasons = Reason.MEMORY, Reason.DISK, Reason.GATED
    declines = {bytes([one]): NoBid(NODE, one, f"{one.value}" * (HINT_MAX_CHARS // 2)) for one in reasons}
    declines[b"long"] = NoBid(NODE, Reason.MEMORY, "x" * HINT_MAX_CHARS)
    why = with_fix(
        *why_unsold("no node bid", {node: one.reason.name for node, one in declines.items()}, declines, cancelled=False)
    )
    assert len(why) <= TEXT_MAX_CHARS and DECLINES[Reason.GATED].label in why
    assert why.endswith(f"(fix: {DECLINES[Reason.MEMORY].buyer})")
