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
from cyxnode.protocol.phrases.hints import PHRASES
from cyxnode.scheduler.buyer.auction.declines import why_unsold
from cyxnode.scheduler.contract.decline_text import DECLINES, PASSED_OVER, decline_text
from cyxnode.scheduler.contract.events import Declined, Reached
from cyxnode.scheduler.worker.bidding.bid_log import BidOutcome
from cyxnode.scheduler.worker.bidding.quoting import Unfit
from support.market.chronicles import AT_MS, NAMED, PLACED, job_log_of

CODE = re.compile(rf"\b({'|'.join([*Reason.__members__, PASSED_OVER, 'UNSOLD'])})\b")
CASES = [*((reason, "its own words") for reason in Reason), *PHRASES.values()]
NODE = bytes(32)


@pytest.mark.parametrize(("reason", "hint"), CASES)
def test_every_view_shows_the_cause_and_a_fix_but_no_reason_code(reason, hint):
    text = decline_text(reason.name, hint)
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


def test_every_reason_has_a_text_and_a_cause_selects_its_own_fix():
    assert DECLINES.keys() == set(Reason)
    assert "--uplink" not in decline_text("SLOW", "the first steps take more than 60 s on this node").owner
    text = decline_text("MODEL", "this node has reached its limit for unpaid downloads, 5 MB a day")
    assert "download limit" in text.label and "--hub" not in text.buyer + text.owner


def test_an_owner_who_declined_a_long_script_is_told_to_raise_the_limit_and_not_to_give_consent():
    hint = "its owner limits a script to 5 min"
    outcome = BidOutcome(AT_MS, NODE, "declined", reason=Reason.CONSENT, hint=hint)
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
