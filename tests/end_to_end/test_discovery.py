"""Real processes that find one another without a bootstrap node, on a LAN."""

from __future__ import annotations

from pathlib import Path

import pytest

from support.harness.patience import HANG_S
from support.network.multicast import needs_multicast
from support.processes.commands import LOGGED, events, processes, ready_line, seen, until

pytestmark = pytest.mark.slow


@needs_multicast
@pytest.mark.long
def test_nodes_of_one_lan_need_no_bootstrap_node(tmp_path: Path) -> None:
    home = tmp_path / "home"
    with processes(home, *LOGGED) as start:
        rpc = ready_line(start("chain", "chain", "run", "--in-memory", "--port", "0"))["url"]
        common = ("run", "--rpc", rpc, "--listen", "127.0.0.1:0", "--faucet", "--simulated", "1")
        alone = start("alone", *common, "--name", "alone")
        assert alone.wait(timeout=HANG_S) != 0, "without --mdns there is nobody to begin with"
        assert "no network is known" in (home / "alone.log").read_text()
        nodes = {name: start(name, *common, "--mdns", "--name", name) for name in ("a", "b", "c")}
        ids = {name: ready_line(process)["node"] for name, process in nodes.items()}
        for name, own in ids.items():
            until(lambda n=name, o=own: set(ids.values()) - {o} <= seen(home / f"{n}.log"), f"{name} sees all")
        # At least one node must use mDNS. A node that is dialled first need not discover anyone itself.
        assert any(events(home / f"{name}.log", "peer discovered on the LAN") for name in ids)
        for process in nodes.values():
            process.terminate()
        assert [process.wait(timeout=HANG_S) for process in nodes.values()] == [0, 0, 0]
