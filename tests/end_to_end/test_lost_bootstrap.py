"""Real processes: the bootstrap node is killed, a node restarts from its disk, another joins through a node."""

from __future__ import annotations

import json
import signal
import urllib.request
from pathlib import Path

import pytest

from support.harness.patience import HANG_S
from support.processes.commands import LOGGED, in_process, job_file, processes, ready_line, seen, until

pytestmark = pytest.mark.slow
NODES = ("a", "b", "c")  # With the newcomer, they are a worker and three jurors.
NODE = ("--faucet", "--min-jurors", "3", "--simulated", "0.01")


@pytest.mark.long
def test_the_network_outlives_its_bootstrap_node(tmp_path: Path) -> None:
    home = tmp_path / "home"
    with processes(home, *LOGGED) as start:
        rpc = ready_line(start("chain", "chain", "run", "--in-memory", "--port", "0"))["url"]
        common = ("--rpc", rpc, "--listen", "127.0.0.1:0")
        bootstrap = start("bootstrap", "bootstrap", "run", *common)
        ready_line(bootstrap)
        watched = ("--metrics", "127.0.0.1:0")
        nodes = {name: start(name, "run", *common, *watched, "--name", name, *NODE) for name in NODES}
        ready = {name: ready_line(process) for name, process in nodes.items()}
        ids = {facts["node"] for facts in ready.values()}
        for name in NODES:
            others = ids - {ready[name]["node"]}
            until(lambda name=name, others=others: others <= seen(home / f"{name}.log"), f"{name} sees all")
        until(lambda: stored_peer_count(ready["a"]["metrics"]) > 0, "the first node keeps a peer on disk")

        bootstrap.send_signal(signal.SIGKILL)
        bootstrap.wait()
        nodes["a"].terminate()
        assert nodes["a"].wait(timeout=HANG_S) == 0
        (home / "bootstrap.addresses").unlink()

        ready_line(start("a2", "run", *common, "--name", "a", *NODE))
        until(lambda: ids - {ready["a"]["node"]} <= seen(home / "a2.log"), "the restarted node sees all")

        bootstrap_options = ("--bootstrap", ready["b"]["addresses"][0])
        newcomer = ready_line(start("e", "run", *common, *bootstrap_options, "--name", "e", *NODE))["node"]
        until(lambda: newcomer in seen(home / "a2.log"), "the newcomer is seen by the restarted node")

        def juror_count() -> int:
            return json.loads(in_process(home, "chain", "info", "--rpc", rpc, "--json").stdout)["jurors"]

        until(lambda: juror_count() == len(NODES) + 1, "all are jurors")  # A node registers after its ready line.
        assert in_process(home, "chain", "airdrop", "--cyx", "50", "--rpc", rpc).returncode == 0
        order = str(job_file(tmp_path, epochs="2"))
        result = in_process(home, "submit", "train", order, "--rpc", rpc, *bootstrap_options, "--wait", "10m", "--json")
        assert result.returncode == 0, result.stderr
        assert json.loads(result.stdout)["outcome"] == "completed"


def stored_peer_count(url: str) -> float:
    """How many peers a node has on disk."""
    with urllib.request.urlopen(f"{url}/metrics", timeout=HANG_S) as answer:
        lines = answer.read().decode().splitlines()
    return next(float(line.split()[1]) for line in lines if line.startswith("cyxnode_peers_stored "))
