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

        def held(name: str) -> tuple[int, int]:
            """Stake and balance, in micro-CYX."""
            said = in_process(tmp_path, "wallet", "balance", "--name", name, "--rpc", rpc, "--json")
            purse = json.loads(said.stdout)["purse"]
            return purse["stake_micro_cyx"], purse["balance_micro_cyx"]

        before = {name: held(name) for name in NODES}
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
        ended = in_process(tmp_path, *arguments)
        assert ended.returncode == 0, ended.stdout + ended.stderr
        finding, *verdicts = ended.stdout.splitlines()
        assert finding == f"none of the {len(verdicts)} jurors who answered approved the invalid result"
        assert all(line.endswith("found it invalid") for line in verdicts)
        after = {name: held(name) for name in NODES}
        assert after["a"][0] < before["a"][0]
        assert all(after[name] == before[name] for name in NODES[1:])
