"""`cyxnode finetune` of a real model, packed and in NF4, with the worker on `cuda:0` and jurors on CPUs."""

import json

import pytest

from commands import EXAMPLES, in_process
from cyxnode.protocol.errors import TransientError
from gpu_network import WORKER, gpu_network

pytestmark = [pytest.mark.gpu, pytest.mark.filterwarnings("ignore:the model was captured from its shapes")]
SMOLLM2 = "HuggingFaceTB/SmolLM2-135M-Instruct"


def test_a_qlora_on_a_gpu_is_verified_and_paid(tmp_path):
    from cyxnode.client.jobs.hub_index import read_index

    try:
        read_index(SMOLLM2)
    except TransientError as error:
        pytest.skip(f"NO HUB HERE: {error}")
    data, adapter = tmp_path / "chats.jsonl", tmp_path / "adapter"
    data.write_text("\n".join((EXAMPLES / "lora.jsonl").read_text().splitlines()[:2]))
    with gpu_network() as network:
        options = "--quantize nf4 --precision bf16 --rank 2 --epochs 2 --lr 0.002 --max-cost 100 --faucet --json"
        places = "--rpc", network.rpc, "--output", str(adapter)
        ended = in_process(network.home, "finetune", SMOLLM2, str(data), *options.split(), *places)
        assert ended.returncode == 0, ended.stderr
        job = json.loads(ended.stdout)
        assert (job["status"], job["worker"], len(job["verified_by"])) == ("settled", network.nodes[WORKER], 3)
    assert job["paid"]["worker"] > 0 and (adapter / "adapter_model.safetensors").exists()
