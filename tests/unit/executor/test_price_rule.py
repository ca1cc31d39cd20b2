"""A price rule's file runs in its own process, and each way in which it can fail is reported with its place."""

import os
from pathlib import Path

import msgspec
import psutil
import pytest
import trio
import trio.testing

from cyxnode.executor.price_rule import RuleFile, virtual_seconds
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.limits.trade import RULE_RESTART_S
from cyxnode.protocol.ports.price_rule import PricedJob, PriceRuleFailed, PricingNode, SeenMarket, SeenSale
from support.processes.commands import running, until

EXAMPLE = Path(__file__).parents[3] / "examples/price_rules/follow_demand.py"
JOB = PricedJob(kind="train", buyer="B", seconds=100.0, memory_mb=1, data_mb=1, fixed_price=2.0, max_price=5.0)
NODE = PricingNode(device="cpu", rate=0.02, cost=0.01, slots=1, busy_slots=0, utilization=0.0)
MARKET = SeenMarket(sales=(), jobs_per_minute=1.0, providers=4)


def write_rule(path, body):
    changed_at_ns = path.stat().st_mtime_ns + 10**9 if path.exists() else 10**18
    path.write_text(f"import os, sys\ncalls = []\ndef price(job, node, market):\n    {body}\n")
    os.utime(path, ns=(changed_at_ns, changed_at_ns))
    return path


def test_each_error_and_each_nonsense_is_reported_and_a_corrected_file_takes_effect(tmp_path):
    path = write_rule(tmp_path / "rule.py", "return 1")
    problems = {
        "return job.secnds": "rule.py, line 4: AttributeError",
        "sys.exit(3)": "rule.py, line 4: SystemExit",
        "return input()": "rule.py, line 4: EOFError",
        "raise ValueError('\\ud800' + 'x' * 10**6)": "rule.py, line 4: ValueError",
        "return (": "SyntaxError",
        "return '0.5'": "returned '0.5'",
        "return True": "returned True",
        "return -1": "returned -1",
        "return float('nan')": "returned nan",
        "return float('inf')": "returned inf",
        "return 10**6 * job.fixed_price": "prices are in CYX",
        "pass\ndel price": "has no plain function",
        "pass\ndef price(job): pass": "has no plain function",
        "pass\nasync def price(job, node, market): pass": "has no plain function",
    }
    with RuleFile(path) as rule_file:
        for body, problem in problems.items():
            write_rule(path, body)
            with pytest.raises(PriceRuleFailed, match=problem):
                rule_file.price(JOB, NODE, MARKET)
        write_rule(path, "print('thinking'); return 0.9 * job.fixed_price")
        assert rule_file.check() == ""
        assert rule_file.price(JOB, NODE, MARKET) == 1.8
        assert rule_file.failures.total() == len(problems)


@pytest.mark.parametrize(
    ("body", "problem"), [("return 9**9**9", "hung in rule.py, line 4"), ("os._exit(0)", "ended its process")]
)
def test_a_rule_that_hangs_or_ends_its_process_is_started_again_after_a_pause(tmp_path, body, problem):
    path = write_rule(tmp_path / "rule.py", f"if job.seconds > 100: {body}")
    times_s = [0.0]
    with RuleFile(path, now_s=lambda: times_s[-1]) as rule_file:
        for job in (msgspec.structs.replace(JOB, seconds=101), JOB):
            with pytest.raises(PriceRuleFailed, match=problem):
                rule_file.price(job, NODE, MARKET)
        times_s.append(RULE_RESTART_S)
        assert rule_file.price(JOB, NODE, MARKET) is None


def test_a_corrected_rule_needs_no_pause_after_a_crash(tmp_path):
    path = write_rule(tmp_path / "rule.py", "os._exit(0)")
    with RuleFile(path, now_s=lambda: 0.0) as rule_file:
        with pytest.raises(PriceRuleFailed):
            rule_file.price(JOB, NODE, MARKET)
        write_rule(path, "return 1")
        assert rule_file.price(JOB, NODE, MARKET) == 1


def test_a_helper_that_the_rule_has_forked_neither_hides_its_crash_nor_outlives_it(tmp_path):
    pid_file = tmp_path / "helper"
    body = f"pid = os.fork(); pid or __import__('time').sleep(10**6); open({str(pid_file)!r}, 'w').write(str(pid))"
    path = write_rule(tmp_path / "rule.py", f"{body}; os._exit(0)")
    with RuleFile(path) as rule_file, pytest.raises(PriceRuleFailed, match="ended its process"):
        rule_file.price(JOB, NODE, MARKET)
    helpers = [process for process in psutil.process_iter() if process.pid == int(pid_file.read_text())]
    until(lambda: not running(helpers), "the helper has ended")


def test_each_node_has_its_own_globals(tmp_path):
    with RuleFile(write_rule(tmp_path / "rule.py", "calls.append(job); return len(calls)")) as rule_file:
        assert [rule_file.price(JOB, NODE, MARKET, name) for name in "aab"] == [1, 2, 1]


def test_a_missing_file_is_refused(tmp_path):
    with pytest.raises(LocalError, match=r"price-rule.*is not a file"):
        RuleFile(tmp_path / "missing.py")


def test_the_example_follows_the_market_and_its_load_but_never_sells_below_its_cost():
    def market_at(rate):
        return msgspec.structs.replace(MARKET, sales=(SeenSale(age_s=5, rate=rate, bids=3, is_own=False),))

    with RuleFile(EXAMPLE) as rule_file:
        assert rule_file.price(JOB, NODE, market_at(0.03)) == pytest.approx(2.7)
        assert rule_file.price(JOB, msgspec.structs.replace(NODE, utilization=1), market_at(0.03)) == pytest.approx(3.3)
        assert rule_file.price(JOB, NODE, market_at(0.0001)) == pytest.approx(1.15)
        assert rule_file.price(msgspec.structs.replace(JOB, max_price=1), NODE, MARKET) is None


@pytest.mark.parametrize(("measured_s", "virtual_s"), [(0.0, 0), (0.099, 0), (0.1, 0.1), (0.58, 0.6), (0.64, 0.6)])
def test_a_simulated_call_takes_its_time_in_steps(measured_s, virtual_s):
    assert virtual_seconds(measured_s) == pytest.approx(virtual_s)


async def test_the_calls_of_one_simulated_node_wait_for_one_another(tmp_path, autojump_clock):
    path = write_rule(tmp_path / "rule.py", "__import__('time').sleep(job.seconds); return 1")
    ended_at_s = {}

    async def call(name, rule, seconds):
        await rule(msgspec.structs.replace(JOB, seconds=seconds), NODE, MARKET)
        ended_at_s[name] = trio.current_time()

    with RuleFile(path) as rule_file:
        busy_rule = rule_file.blocking_rule("busy")
        async with trio.open_nursery() as nursery:
            for arguments in (
                ("slow", busy_rule, 0.3),
                ("behind", busy_rule, 0.2),
                ("other", rule_file.blocking_rule("b"), 0),
            ):
                nursery.start_soon(call, *arguments)
                await trio.testing.wait_all_tasks_blocked()
    assert ended_at_s["slow"] >= 0.3 and ended_at_s["behind"] >= ended_at_s["slow"] + 0.2
    assert ended_at_s["other"] < ended_at_s["slow"]


async def test_loading_takes_no_virtual_time(tmp_path, autojump_clock):
    with RuleFile(write_rule(tmp_path / "rule.py", "return 1\n__import__('time').sleep(0.5)")) as rule_file:
        assert await rule_file.blocking_rule("a")(JOB, NODE, MARKET) == 1
    assert trio.current_time() < 0.5


def test_a_crash_pauses_only_the_node_whose_call_it_was(tmp_path):
    with RuleFile(
        write_rule(tmp_path / "rule.py", "return 1 if job.seconds else os._exit(0)"), lambda: 0.0
    ) as rule_file:
        for job in (msgspec.structs.replace(JOB, seconds=0), JOB):
            with pytest.raises(PriceRuleFailed, match="ended its process"):
                rule_file.price(job, NODE, MARKET, "a")
        assert rule_file.price(JOB, NODE, MARKET, "b") == 1
