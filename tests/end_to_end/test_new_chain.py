"""The local chain is ended, and another one begins at the same address: whoever lives on says so and ends."""

from __future__ import annotations

import signal
from pathlib import Path

import pytest

from support.harness.patience import HANG_S
from support.harness.spare_ports import spare_port
from support.processes.commands import processes, ready_line

pytestmark = pytest.mark.long


def test_nodes_say_that_their_chain_is_gone(tmp_path: Path) -> None:
    home = tmp_path / "home"
    with processes(home) as start:
        chain = ("chain", "run", "--in-memory", "--port", str(spare_port()))
        first = start("chain", *chain)
        rpc = ready_line(first)["url"]
        common = ("--rpc", rpc, "--listen", "127.0.0.1:0")
        lamp = start("lamp", "bootstrap", "run", *common)
        ready_line(lamp)
        node = start("node", "run", *common, "--faucet", "--simulated", "1")
        ready_line(node)
        first.send_signal(signal.SIGTERM)
        first.wait(timeout=HANG_S)
        ready_line(start("again", *chain))
        for process, name in ((lamp, "lamp"), (node, "node")):
            assert process.wait(timeout=HANG_S) == 2
            assert (home / f"{name}.log").read_text().splitlines()[-1].startswith("error: chain: the chain was reset")
