"""A real node tells its owner about a price rule that is broken or too slow, until the file is corrected."""

import os

import msgspec
import pytest
import trio
from structlog.testing import capture_logs

from cyxnode.node.price_rule import open_price_rule
from cyxnode.node.status.diagnosis import NodeFacts, RuleCall, RuleHealth, diagnose
from cyxnode.protocol.ports.price_rule import PricedJob, PriceRuleFailed, PricingNode, SeenMarket
from cyxnode.scheduler.worker.bidding.bid_log import BidOutcome
from support.harness.patience import HANG_S

JOB = PricedJob(kind="train", buyer="B", seconds=100.0, memory_mb=1, data_mb=1, fixed_price=2.0, max_price=5.0)
NODE = PricingNode(device="cpu", rate=0.02, cost=0.01, slots=1, busy_slots=0, utilization=0.0)
MARKET = SeenMarket(sales=(), jobs_per_minute=1.0, providers=4)


def write_rule(path, body):
    """Replace the file in one step, with a later modification time."""
    changed_at_ns = path.stat().st_mtime_ns + 10**9 if path.exists() else 10**18
    draft = path.with_suffix(".draft")
    draft.write_text(f"import time\ndef price(job, node, market):\n    {body}\n")
    os.utime(draft, ns=(changed_at_ns, changed_at_ns))
    return draft.replace(path)


def findings(health, outcomes=()):
    facts = NodeFacts(name="node", now_ms=100_000, started_at_ms=0, working=True, price_rule=health, outcomes=outcomes)
    return {finding.code: finding for finding in diagnose(facts)}


async def test_a_slow_rule_is_logged_once_and_diagnosed_with_the_limit_of_its_market(tmp_path):
    async with open_price_rule(write_rule(tmp_path / "rule.py", "time.sleep(0.3); return 1"), print) as rule:
        with capture_logs() as records:
            assert await rule(JOB, NODE, MARKET) == 1
            assert "0.3 s after" in findings(rule.health())["price_rule_slow"].text
            await rule(JOB, NODE, MARKET)
        await rule(JOB, NODE, msgspec.structs.replace(MARKET, providers=17))
        rule.has_queue = True
        await rule(JOB, NODE, MARKET)
    [warning] = records
    assert (warning["log_level"], "too slow" in warning["event"], "thread" in warning["fix"]) == ("warning", True, True)
    assert [call.limit_s for call in rule.health().calls] == [0.3, 0.3, 0.6, 1]


async def test_a_change_of_the_file_is_diagnosed_without_a_job(tmp_path):
    path = write_rule(tmp_path / "rule.py", "return job.secnds")
    notices = []
    async with open_price_rule(path, notices.append) as rule:
        assert not findings(rule.health())
        with pytest.raises(PriceRuleFailed):
            await rule(JOB, NODE, MARKET)
        assert "its only call: rule.py, line 3: AttributeError" in findings(rule.health())["price_rule_failed"].text
        with trio.fail_after(HANG_S):
            write_rule(path, "return (")
            while not notices:  # noqa: ASYNC110
                await trio.sleep(0.05)
            assert "does not load: rule.py: SyntaxError" in findings(rule.health())["price_rule_failed"].text
            write_rule(path, "return 1")
            while findings(rule.health()):  # noqa: ASYNC110
                await trio.sleep(0.05)
    assert len(notices) == 1


def test_only_a_late_price_counts_as_slow_and_it_explains_a_bid_without_an_award():
    unanswered = [BidOutcome(1, b"buyer", "bid")]
    calls = (RuleCall(0.29, 0.3, has_price=True), RuleCall(1.5, 0.3))
    assert findings(RuleHealth(calls=calls), unanswered).keys() == {"no_award"}
    [finding] = findings(RuleHealth(calls=(*calls, RuleCall(0.61, 0.3, has_price=True))), unanswered).values()
    assert "1 of its last 3 calls: it took up to 0.61 s" in finding.text
