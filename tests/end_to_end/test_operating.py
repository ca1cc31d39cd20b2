"""Operates a bootstrap node and a node: metrics over HTTP, graceful shutdown, and a stable identity across restarts."""

from __future__ import annotations

import json
import signal
import urllib.error
import urllib.request
from pathlib import Path

import pytest

from support.harness.patience import HANG_S
from support.processes.commands import assert_one_line, in_process, processes, ready_line, until

pytestmark = pytest.mark.long


def read(url: str) -> tuple[int, str]:
    """Return the status and body of a GET request."""
    try:
        with urllib.request.urlopen(url, timeout=HANG_S) as answer:
            return answer.status, answer.read().decode()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read().decode()


def metric(url: str, name: str) -> float:
    """A metric without labels."""
    (line,) = [line for line in read(f"{url}/metrics")[1].splitlines() if line.startswith(f"{name} ")]
    return float(line.split()[1])


def without(folder: Path, package: str) -> Path:
    """A folder for PYTHONPATH, with which a package cannot be imported."""
    folder.mkdir()
    (folder / f"{package}.py").write_text(f"raise ModuleNotFoundError('no {package} here')\n")
    return folder


def test_an_operator_watches_and_stops_a_bootstrap_node_and_a_node(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    home = tmp_path / "home"
    with processes(home) as start:
        rpc = ready_line(start("chain", "chain", "run", "--in-memory", "--port", "0"))["url"]
        common = ("--rpc", rpc, "--listen", "127.0.0.1:0", "--metrics", "127.0.0.1:0")
        with monkeypatch.context() as bare:  # the image of packaging/Dockerfile has no PyTorch
            bare.setenv("PYTHONPATH", str(without(tmp_path / "bare", "torch")))
            bootstrap = start("lamp", "bootstrap", "run", *common)
        bootstrap_ready = ready_line(bootstrap)
        assert (
            read(f"{bootstrap_ready['metrics']}/health") == (200, "ok\n")
            and read(f"{bootstrap_ready['metrics']}/ready")[0] == 200
        )
        node = start("node", "run", *common, "--faucet", "--simulated", "1")
        running = ready_line(node)
        until(lambda: read(f"{running['metrics']}/ready")[0] == 200, "the node is ready")
        assert metric(running["metrics"], "cyxnode_stake_micro_cyx") == 300_000_000
        until(
            lambda: metric(bootstrap_ready["metrics"], "cyxnode_peers_live") == 1, "the bootstrap node knows the node"
        )

        examined = in_process(home, "doctor", "--rpc", rpc, "--json")
        findings = json.loads(examined.stdout)
        assert examined.returncode == 0, [f for f in findings if f["level"] == "failure"]
        text_by_check = {one["check"]: one["text"] for one in findings}
        assert "stake 300" in text_by_check["wallet"] and "in use by a running process" in text_by_check["journal"]
        assert "knows 1 nodes" in text_by_check["peers"]
        ill = in_process(home, "doctor", "--rpc", "http://127.0.0.1:1", "--name", "nobody")
        assert ill.returncode == 9 and "failure  rpc" in ill.stdout and "ok       python" in ill.stdout
        assert not (home / "nobody").exists()

        port = bootstrap_ready["metrics"].rsplit(":", 1)[1]
        late = in_process(home, "bootstrap", "run", "--name", "late", *common[:-1], f"127.0.0.1:{port}")
        assert_one_line(late, "metrics", 2)
        assert_one_line(in_process(home, "bootstrap", "run", "--name", "late", *common[:-1], "0.0.0.0:0"), "metrics", 2)
        assert_one_line(in_process(home, "bootstrap", "run", *common), "data dir", 2)

        bootstrap.send_signal(signal.SIGTERM)
        assert bootstrap.wait(timeout=HANG_S) == 0
        assert (home / "lamp.log").read_text() == ""
        until(lambda: read(f"{running['metrics']}/ready") == (503, "not ready: no peer is connected\n"), "it is told")

        again = ready_line(start("again", "bootstrap", "run", *common))
        assert again["addresses"][0].split("/p2p/")[1] == bootstrap_ready["addresses"][0].split("/p2p/")[1]
        node.terminate()
        assert node.wait(timeout=HANG_S) == 0
