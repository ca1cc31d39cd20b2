"""A job is trained on `cuda:0` in a worker's sandbox, verified by jurors on CPUs, and paid."""

import json
from pathlib import Path

import pytest

from commands import EXAMPLES, in_process
from cyxnode.protocol.evidence.receipt import verify_receipt
from gpu_network import WORKER, gpu_network

pytestmark = pytest.mark.gpu


def test_a_gpu_worker_is_paid(gpu_processes, tmp_path):
    gpu_processes(rounding=1e-7)
    (file := tmp_path / "job.py").write_text((EXAMPLES / "digits.py").read_text() + "epochs = 1\n")
    with gpu_network() as network:
        options = f"--rpc {network.rpc} --faucet --json --output {tmp_path / 'result'}"
        ended = in_process(network.home, "submit", "train", str(file), *options.split())
        assert ended.returncode == 0, ended.stderr + (network.home / f"{WORKER}.log").read_text()
        job = json.loads(ended.stdout)
        assert job["status"] == "settled" and job["paid"]["worker"] > 0
        assert verify_receipt(json.loads(Path(job["receipt"]).read_text()))
        assert set(job["verified_by"]) == {node for name, node in network.nodes.items() if name != WORKER}
