"""A price rule and counterbids in a pool of real processes, which is too large for an announce to invite everybody.

The nodes simulate their computation. Their transport, their chain and the rule's process are real.
"""

import json

import pytest

from cyxnode.protocol.evidence.ranking import asked
from cyxnode.protocol.limits.trade import FIRST_ASKED
from cyxnode.protocol.units import parse_id
from support.processes.commands import LOGGED, events, in_process, job_file, processes, ready_line, until

pytestmark = pytest.mark.long
NODES = FIRST_ASKED + 6
JOBS_MAX = 50  # Each announce leaves a node out with a probability of 6 in 22, and a busy machine makes some bids late.
STARTING_TOGETHER = 4
RULE = "import time\ndef price(job, node, market):\n    time.sleep({seconds})\n    return job.fixed_price / 4\n"


def test_an_uninvited_node_wins_by_its_rules_counterbid_and_status_shows_a_slow_rule(tmp_path):
    home = tmp_path / "home"
    rule = tmp_path / "rule.py"
    rule.write_text(RULE.format(seconds=0))
    with processes(home, *LOGGED) as start:
        rpc = ready_line(start("chain", "chain", "run", "--in-memory", "--port", "0"))["url"]
        common = ("--rpc", rpc, "--listen", "127.0.0.1:0")
        ready_line(start("bootstrap", "bootstrap", "run", *common))
        options = ("run", *common, "--simulated", "0.01", "--faucet", "--min-jurors", "3")
        ruled_node = ready_line(start("ruled", *options, "--name", "ruled", "--price-rule", str(rule)))["node"]
        names = [f"fixed{number}" for number in range(NODES - 1)]
        for first in range(0, len(names), STARTING_TOGETHER):
            for process in [start(name, *options, "--name", name) for name in names[first:][:STARTING_TOGETHER]]:
                ready_line(process)

        def run(*arguments):
            result = in_process(home, *arguments)
            assert result.returncode == 0, result.stderr
            return result.stdout

        def buy():
            order = str(job_file(tmp_path, epochs="1"))
            result = json.loads(run("submit", "train", order, "--name", "alice", *common[:2], "--json"))
            assert result["outcome"] == "completed"
            return result

        def won_by_counterbid():
            """Return the bids that won their jobs although the latest announce had not invited the node."""
            node = parse_id(ruled_node, field="node")
            won_jobs = {record["job"] for record in events(home / "ruled.log", "started")}
            return [
                bid
                for bid in events(home / "ruled.log", "bid")
                if bid["job"] in won_jobs
                and not asked(parse_id(bid["job"], field="job"), node, bid["repetition"], NODES)
            ]

        until(lambda: json.loads(run("chain", "info", "--rpc", rpc, "--json"))["jurors"] == NODES, "all are jurors")
        run("chain", "airdrop", "--rpc", rpc, "--name", "alice", "--cyx", "100")
        for _ in range(JOBS_MAX):
            result = buy()
            if won_by_counterbid():
                break
        [counterbid] = won_by_counterbid()
        other_bids = [bid for name in names for bid in events(home / f"{name}.log", "bid")]
        other_prices = [bid["price"] for bid in other_bids if bid["job"] == counterbid["job"]]
        assert result["money"]["bids_micro_cyx"] == counterbid["price"] < min(other_prices) / 2

        rule.write_text(RULE.format(seconds=1))
        for _ in range(JOBS_MAX):
            buy()
            if events(home / "ruled.log", "the price rule is too slow to win"):
                break

        def finding_codes():
            identities = json.loads(run("status", "--json"))["identities"]
            return {finding["code"] for one in identities if one["name"] == "ruled" for finding in one["findings"]}

        until(lambda: "price_rule_slow" in finding_codes(), "the status has the finding")
        until(lambda: "The price rule was too slow to win" in run("status"), "the status shows it")
