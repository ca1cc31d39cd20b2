"""Jobs are trained on `cuda:0` in a worker's sandbox, verified by jurors on CPUs, and paid."""

import json
from pathlib import Path

import pytest

from cyxnode.protocol.errors import TransientError
from cyxnode.protocol.evidence.receipt import verify_receipt
from support.models.tiny_model import save_tiny_model
from support.processes.commands import EXAMPLES, in_process
from support.processes.gpu_network import WORKER, gpu_network

pytestmark = pytest.mark.gpu
SMOLLM2 = "HuggingFaceTB/SmolLM2-135M-Instruct"


def assert_paid(network, output, *command):
    options = f"--rpc {network.rpc} --max-cost 100 --faucet --json --output {output}"
    result = in_process(network.home, *map(str, command), *options.split())
    assert result.returncode == 0, result.stderr + (network.home / f"{WORKER}.log").read_text()
    job = json.loads(result.stdout)
    assert job["outcome"] == "completed" and job["paid"]["worker"] > 0
    assert verify_receipt(json.loads(Path(job["receipt"]).read_text()))
    jurors = {node for name, node in network.nodes.items() if name != WORKER}
    assert set(job["verified_by"]) <= jurors and 2 * len(job["verified_by"]) > len(jurors)


def assert_qlora_paid(network, model, folder, options):
    data = folder / "chats.jsonl"
    adapter = folder / "adapter"
    data.write_text("\n".join((EXAMPLES / "lora.jsonl").read_text().splitlines()[:2]))
    options += " --quantize nf4 --required-device cuda --rank 2 --lr 0.002"
    assert_paid(network, adapter, "finetune", model, data, *options.split())
    assert (adapter / "adapter_model.safetensors").exists()


def test_a_gpu_worker_is_paid_for_a_cnn_and_for_a_qlora_in_bf16(gpu_processes, tmp_path):
    gpu_processes(rounding=1e-7)
    (file := tmp_path / "job.py").write_text((EXAMPLES / "digits.py").read_text() + "epochs = 1\n")
    with gpu_network() as network:
        assert_paid(network, tmp_path / "result", "submit", "train", file)
        model = save_tiny_model(tmp_path / "tiny")
        assert_qlora_paid(network, model, tmp_path, "--precision bf16 --epochs 6 --dropout 0.1")


@pytest.mark.long
def test_a_qlora_of_smollm2_is_paid(tmp_path):
    """This test needs an idle machine, because the mock GPU computes on the CPU."""
    from cyxnode.prepare.jobs.hub_index import read_index

    try:
        read_index(SMOLLM2)
    except TransientError as error:
        pytest.skip(f"NO HUB HERE: {error}")
    with gpu_network() as network:
        assert_qlora_paid(network, SMOLLM2, tmp_path, "--epochs 2")
