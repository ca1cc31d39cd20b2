"""Each reason for having no work is named, with its fix."""

from __future__ import annotations

import pytest

from cyxnode.node.status.diagnosis import NodeFacts, OtherJurors, diagnose
from cyxnode.node.status.status import Balances
from cyxnode.protocol.messages.trade import Reason
from cyxnode.scheduler.worker.bidding.bid_log import BidOutcome

NOW = 10**12
BUYER = bytes(32)
OUTBID = BidOutcome(NOW, BUYER, "outbid", price=400_000, winning_price=300_000)
WON = BidOutcome(NOW, BUYER, "won", price=400_000)


def declined(reason, hint):
    return BidOutcome(NOW, BUYER, "declined", reason=reason, hint=hint)


def findings(**facts):
    return diagnose(NodeFacts(name="node", now_ms=NOW, started_at_ms=0, rate_micro_cyx_per_s=20_000, **facts))


@pytest.mark.parametrize(
    ("facts", "code", "text", "fix"),
    [
        ({}, "no_announcements", "in the last hour", "cyxnode market"),
        ({"outcomes": [BidOutcome(1, BUYER, "outbid")]}, "no_announcements", "in the last hour", "cyxnode market"),
        ({"peers": 0}, "no_peers", "No peer", "cyxnode doctor"),
        ({"juror_refusal": "2 jurors per home"}, "not_a_juror", "2 jurors per home", "keeps trying"),
        ({"chain_error": "timeout"}, "chain", "timeout", "--rpc"),
        ({"partition": "4 of 5"}, "partition", "4 of 5", "cyxnode doctor"),
        ({"sells": False}, "judge_only", "only judges", "--judge-only"),
        (
            {"paused": [("gpu0", "too hot")], "awaiting_rules": ["gpu0"], "all_paused": True},
            "paused",
            "Paused: too hot",
            "config show",
        ),
        (
            {"paused": [("gpu1", "too hot")], "awaiting_rules": ["gpu1"]},
            "paused",
            "Paused (gpu1): too hot",
            "config show",
        ),
        ({"balances": Balances(free_stake_micro_cyx=1)}, "no_sol", "transaction fees", "Send SOL"),
        ({"balances": Balances(wallet_lamports=10**9, stake_micro_cyx=10**8)}, "stake", "100.000000", "--name node"),
        ({"outcomes": [OUTBID], "ranks_by_price": False}, "outbid", "1 job.", "finish it first"),
        ({"outcomes": [OUTBID, WON, OUTBID, OUTBID]}, "outbid", "2 jobs. This node last bid 0.4", "--rate 0.015000"),
        ({"outcomes": [BidOutcome(NOW, BUYER, "outbid", 1, 2)]}, "outbid", "winner 0.000002", "speed"),
        ({"outcomes": [declined(Reason.ROLL, "2 jurors")]}, "declined_roll", "1 job: 2 jurors", "network status"),
        ({"min_jurors": 3, "jurors": OtherJurors(2, 2)}, "jurors", "1 is missing", "--judge-only"),
        ({"min_jurors": 3, "jurors": OtherJurors(7, 2)}, "jurors", "2 are missing", "network status"),
        ({"min_jurors": 0, "jurors": OtherJurors(0, 0)}, "no_announcements", "No job was", "waits for buyers"),
        ({"outcomes": [declined(Reason.STAKE, "0 free")]}, "declined_stake", "0 free", "wallet stake"),
        ({"outcomes": [BidOutcome(NOW - 120_000, BUYER, "bid")]}, "no_award", "nobody was awarded", "cancelled"),
    ],
)
def test_a_reason_comes_with_its_fix(facts, code, text, fix):
    (found,) = findings(**facts)
    assert found.code == code and text in found.text and fix in found.fix


def test_a_node_that_wins_or_is_full_has_nothing_to_explain():
    assert findings(outcomes=[OUTBID, WON]) == findings(outcomes=[OUTBID], has_free_slot=False) == ()


@pytest.mark.parametrize("facts", [{"outcomes": [declined(Reason.ROLL, "2 jurors")]}, {"jurors": OtherJurors(0, 0)}])
def test_min_jurors_is_to_be_lowered_only_where_that_helps(facts):
    assert "lower --min-jurors from 20 to 3" in findings(min_jurors=20, **facts)[0].fix
    assert "--min-jurors" not in findings(min_jurors=3, **facts)[0].fix
