"""When a new chain starts at the address of the old one, running nodes report the reset and exit."""

from __future__ import annotations

import signal
from pathlib import Path

import pytest

from support.harness.patience import HANG_S
from support.harness.spare_ports import spare_port
from support.processes.commands import processes, ready_line

pytestmark = pytest.mark.long


def test_nodes_exit_with_an_error_after_a_chain_reset(tmp_path: Path) -> None:
    home = tmp_path / "home"
    with processes(home) as start:
        chain = ("chain", "run", "--in-memory", "--port", str(spare_port()))
        first = start("chain", *chain)
        rpc = ready_line(first)["url"]
        common = ("--rpc", rpc, "--listen", "127.0.0.1:0")
        bootstrap = start("lamp", "bootstrap", "run", *common)
        ready_line(bootstrap)
        node = start("node", "run", *common, "--faucet", "--simulated", "1")
        ready_line(node)
        first.send_signal(signal.SIGTERM)
        first.wait(timeout=HANG_S)
        ready_line(start("again", *chain))
        for process, name in ((bootstrap, "lamp"), (node, "node")):
            assert process.wait(timeout=HANG_S) == 2
            assert (home / f"{name}.log").read_text().splitlines()[-1].startswith("error: chain: the chain was reset")
