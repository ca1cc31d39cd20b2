"""`make test-cluster`, against a local chain that behaves like a public endpoint and has nothing deployed."""

from __future__ import annotations

import signal
import subprocess
import sys
from pathlib import Path

import httpx2
import pytest

from cyxnode.client.profile import load_key, make_key
from cyxnode.protocol.units import base58
from support.harness.patience import HANG_S
from support.processes.commands import environment, processes, ready_line, until

SCRIPT = Path(__file__).parents[2] / "scripts" / "check_cluster.py"


def check_cluster(home, *arguments):
    command = [sys.executable, str(SCRIPT), "--folder", str(home / "out"), *arguments]
    return subprocess.run(
        command, capture_output=True, text=True, env=environment(home), timeout=10 * HANG_S, check=False
    )


def call(url, method, *params):
    request = {"jsonrpc": "2.0", "id": 0, "method": method, "params": params}
    return httpx2.post(url, json=request, trust_env=False, timeout=HANG_S).json()["result"]


@pytest.mark.slow
def test_without_a_url_it_says_what_to_pass(tmp_path):
    result = check_cluster(tmp_path, "--rpc", "")
    assert result.returncode == 2
    assert "make test-cluster RPC=" in result.stderr
    assert not (tmp_path / "out").exists()


@pytest.mark.soak
@pytest.mark.long
def test_it_deploys_trains_converses_rejects_a_cheat_and_returns_the_sol(tmp_path):
    with processes(tmp_path) as start:
        behavior = ("--endpoint", "public,small-airdrops")
        url = ready_line(start("chain", "chain", "run", "--in-memory", "--bare", "--port", "0", *behavior))["url"]
        result = check_cluster(tmp_path, "--rpc", f"{url}/?api-key=SECRET")
        assert result.returncode == 0, result.stderr
        stats = call(url, "cyx_endpointStats")
        report = (tmp_path / "out" / "report.md").read_text()
        for step in (
            "Deployment",
            "Paid training",
            "Conversation",
            "Rejected cheat",
            "Notice",
            "One draw",
            "SOL returned",
        ):
            assert f"| {step} | passed |" in report
        assert "SECRET" not in report + result.stderr
        assert [method for method in stats["calls"] if method.startswith("cyx_") or method == "unknown"] == []
        assert stats["dropped_transactions"] > 0 and stats["lagging_answers"] > 0
        [home] = (tmp_path / "out").glob("run-*")
        assert check_cluster(tmp_path, "--rpc", url, "--recover", str(home)).returncode == 0
        payer = base58(load_key(tmp_path / "out" / "payer.json").node_id)
        assert 0.95e9 < call(url, "getBalance", payer, {"commitment": "confirmed"})["value"] < 1e9


@pytest.mark.long
def test_an_interrupted_run_returns_the_sol_of_a_funded_key(tmp_path):
    key = tmp_path / "funded.json"
    payer = base58(make_key(key).node_id)

    def balance():
        return call(url, "getBalance", payer, {"commitment": "confirmed"})["value"]

    with processes(tmp_path) as start:
        url = ready_line(start("chain", "chain", "run", "--in-memory", "--port", "0", "--endpoint", "commitment"))[
            "url"
        ]
        call(url, "requestAirdrop", payer, 2 * 10**9)
        until(balance, "the airdrop")
        command = [sys.executable, str(SCRIPT), "--folder", str(tmp_path / "out"), "--rpc", url, "--key", str(key)]
        with subprocess.Popen(command, env=environment(tmp_path), stdout=subprocess.PIPE, text=True) as process:
            until(lambda: balance() < 1.9e9, "the upload has begun")
            process.send_signal(signal.SIGINT)
            report, _ = process.communicate(timeout=HANG_S)
        assert process.returncode == 1
        assert "| Rejected cheat | not run |" in report and "| SOL returned | passed |" in report
        assert 1.95e9 < balance() < 2e9
        assert call(url, "cyx_endpointStats")["calls"]["requestAirdrop"] == 1
