"""Story: the treasury's operator orders invalid work from its own node, and real jurors find out."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from support.processes.commands import LOGGED, in_process, job_file, processes, ready_line

pytestmark = pytest.mark.long
NODES = "abcd"


def test_honest_jurors_find_the_decoy_invalid_which_costs_its_own_node_the_deposit(tmp_path: Path) -> None:
    with processes(tmp_path, *LOGGED) as start:
        rpc = ready_line(start("chain", "chain", "run", "--in-memory", "--port", "0"))["url"]
        common = ("--rpc", rpc, "--listen", "127.0.0.1:0")
        ready_line(start("bootstrap", "bootstrap", "run", *common))
        options = ("--judges-least", "3", "--faucet", "--no-models", "--sandbox", "none")
        decoys = {"a": ("--decoys", "--rate", "1")}  # far above the others, which makes its fee differ from theirs
        nodes = [start(name, "run", *common, "--name", name, *options, *decoys.get(name, ())) for name in NODES]
        for node in nodes:
            ready_line(node)

        def stake_and_balance(name: str) -> tuple[int, int]:
            """Stake and balance, in micro-CYX."""
            balance_result = in_process(tmp_path, "wallet", "balance", "--name", name, "--rpc", rpc, "--json")
            purse = json.loads(balance_result.stdout)["purse"]
            return purse["stake_micro_cyx"], purse["balance_micro_cyx"]

        before = {name: stake_and_balance(name) for name in NODES}
        order = str(job_file(tmp_path, epochs="2"))
        arguments = (
            "treasury",
            "decoy",
            order,
            "--worker",
            "a",
            "--name",
            "nobody",
            "--budget",
            "40",
            "--faucet",
            "--rpc",
            rpc,
        )
        command_result = in_process(tmp_path, *arguments)
        assert command_result.returncode == 0, command_result.stdout + command_result.stderr
        finding, *verdicts = command_result.stdout.splitlines()
        assert finding == f"none of the {len(verdicts)} jurors who answered approved the invalid result"
        assert all(line.endswith("found it invalid") for line in verdicts)
        after = {name: stake_and_balance(name) for name in NODES}
        assert after["a"][0] < before["a"][0]
        assert all(after[name] == before[name] for name in NODES[1:])
