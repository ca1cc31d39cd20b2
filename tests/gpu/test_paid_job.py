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
    with gpu_network() as network:
        options = f"--epochs 1 --rpc {network.rpc} --faucet --json --output {tmp_path / 'weights.safetensors'}"
        ended = in_process(network.home, "submit", "train", str(EXAMPLES / "digits.py"), *options.split())
        assert ended.returncode == 0, ended.stderr
        job = json.loads(ended.stdout)
        print(job, (network.home / f"{WORKER}.log").read_text())
        assert (job["status"], job["worker"], len(job["verified_by"])) == ("settled", network.nodes[WORKER], 3)
        assert job["paid"]["worker"] > 0 and verify_receipt(json.loads(Path(job["receipt"]).read_text()))
