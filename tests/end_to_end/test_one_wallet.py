"""`submit`, a Python program and a gateway at the same time, under one key."""

from __future__ import annotations

import json
from contextlib import ExitStack
from pathlib import Path

import httpx
import pytest

from cyxnode.client.requester.client import Client
from support.harness.patience import HANG_S
from support.processes.commands import environment, in_process, job_file, processes, ready_line, started, until

pytestmark = pytest.mark.long
SIMULATED = ("--simulated", "0.01", "--judges-least", "3", "--faucet")
FUNDS_CYX = 500


def test_three_programs_buy_at_once_and_outlive_each_other(tmp_path, monkeypatch):
    home = tmp_path / "home"
    for name, value in environment(home).items():
        monkeypatch.setenv(name, value)
    with processes(home) as start, ExitStack() as stack:
        rpc = ready_line(start("chain", "chain", "run", "--in-memory", "--port", "0"))["url"]
        common = ("--rpc", rpc, "--listen", "127.0.0.1:0")
        ready_line(start("bootstrap", "bootstrap", "run", *common))
        for node in [start(name, "run", *common, "--name", name, *SIMULATED) for name in "abcde"]:
            ready_line(node)
        buyer = ("--name", "requester", "--rpc", rpc)
        assert in_process(home, "chain", "airdrop", "--cyx", str(FUNDS_CYX), *buyer).returncode == 0

        def listed():
            return [json.loads(line) for line in in_process(home, "job", "list", "--json").stdout.splitlines()]

        def submit(name, epochs):
            (tmp_path / name).mkdir()
            order = str(job_file(tmp_path / name, epochs=str(epochs), budget='"30"'))
            return stack.enter_context(started(home, "submit", "train", order, *buyer, "--json", log=home / name))

        gateway = start("gateway", "gateway", "--listen", "127.0.0.1:0", "--no-key", *buyer)
        url = ready_line(gateway)["url"]
        endless = submit("endless", 1_000)
        short = submit("short", 2)
        with Client(home=home, rpc=rpc) as client:
            (tmp_path / "python").mkdir()
            own = client.submit(job_file(tmp_path / "python", epochs="2"))
            assert client.result(own).status == "settled"
            shortest = json.loads(short.communicate(timeout=HANG_S)[0])
            assert shortest["status"] == "settled"
            whole = (weights := Path(shortest["weights"])).read_bytes()
            weights.write_bytes(whole[:-3])
            assert client.result(shortest["job_id"]).weights == whole == weights.read_bytes()
            weights.write_bytes(whole[:-3])
            again = in_process(home, "job", "result", shortest["job_id"], *buyer)
            assert again.returncode == 0 and "bytes instead of" in again.stderr and weights.read_bytes() == whole

            (running,) = until(lambda: [job for job in listed() if job["status"] == "running"], "the long job runs")
            assert not running["left"]
            served = httpx.get(f"{url}/v1/jobs/{own}", timeout=HANG_S, trust_env=False)
            assert served.json()["job_id"] == own

            gateway.kill()  # it ran the libp2p host for all
            later = client.submit(job_file(tmp_path / "python", epochs="3"))
            assert client.result(later).status == "settled"
            client.cancel(running["job_id"])
            assert client.result(running["job_id"]).status == "cancelled"
        assert json.loads(endless.communicate(timeout=HANG_S)[0])["status"] == "cancelled"

        jobs = listed()
        assert sorted(job["status"] for job in jobs) == ["cancelled", "settled", "settled", "settled"]
        wallet = json.loads(in_process(home, "wallet", "balance", *buyer, "--json").stdout)
        spent = FUNDS_CYX * 10**6 - wallet["micro_cyx"] - wallet["purse"]["balance_micro_cyx"]
        assert spent == sum(job["cost_micro_cyx"] for job in jobs)
        stack.close()
