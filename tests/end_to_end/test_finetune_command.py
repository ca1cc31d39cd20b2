"""`cyxnode finetune` and `cyxnode.finetune` on a local network of real processes, paid and judged."""

import json
from pathlib import Path

import pytest
import torch

import cyxnode
from commands import EXAMPLES, in_process
from cyxnode.protocol.errors import TransientError
from cyxnode.protocol.evidence.receipt import verify_receipt
from tiny_model import conversations, save_tiny_model

peft = pytest.importorskip("peft", reason="NO PEFT HERE: python -m cyxnode.install --extras finetune")
pytestmark = [pytest.mark.long, pytest.mark.filterwarnings("ignore:the model was captured from its shapes")]
SMOLLM2 = "HuggingFaceTB/SmolLM2-135M-Instruct"


@pytest.fixture(scope="module")
def network():
    with cyxnode.local_network(nodes=4) as started:
        yield started


def test_smollm2_learns_in_nf4_and_has_the_reported_loss_in_peft(network, tmp_path):
    from transformers import AutoModelForCausalLM, AutoTokenizer, BitsAndBytesConfig

    from cyxnode.client.jobs.hub_index import read_index
    from cyxnode.client.jobs.job import load_named

    try:
        read_index(SMOLLM2)
    except TransientError as error:
        pytest.skip(f"NO HUB HERE: {error}")
    data, adapter = tmp_path / "chats.jsonl", tmp_path / "adapter"
    data.write_text("\n".join((EXAMPLES / "lora.jsonl").read_text().splitlines()[:2]))
    options = f"--rank 2 --epochs 4 --lr 0.002 --max-cost 100 --rpc {network.rpc} --faucet --json --output {adapter}"
    options += f" --quantize nf4 --validation {data}"
    ended = in_process(network.home, "finetune", SMOLLM2, str(data), *options.split())
    assert ended.returncode == 0, ended.stderr
    job = json.loads(ended.stdout)
    assert (job["status"], job["adapter"], len(job["verified_by"])) == ("settled", str(adapter), 3)
    assert job["paid"]["worker"] > 0 and verify_receipt(json.loads(Path(job["receipt"]).read_text()))

    columns = load_named(data, tokenizer=AutoTokenizer.from_pretrained(SMOLLM2))
    batch = {name: torch.tensor(column) for name, column in columns.items()}
    nf4 = BitsAndBytesConfig(load_in_4bit=True, bnb_4bit_quant_type="nf4")
    base = AutoModelForCausalLM.from_pretrained(SMOLLM2, dtype=torch.float32, quantization_config=nf4)
    with torch.no_grad():  # in training mode, or bitsandbytes computes in bf16 on some CPUs
        before = float(base.train()(**batch).loss)
        after = float(peft.PeftModel.from_pretrained(base, adapter).train()(**batch).loss)
    assert job["final_metrics"]["loss"] == pytest.approx(after, abs=1e-4) and after < 0.7 * before


def test_a_folder_is_fine_tuned_from_python(network, tmp_path):
    from transformers import AutoModelForCausalLM

    folder, chats = save_tiny_model(tmp_path / "tiny"), list(map(json.loads, conversations(10).splitlines()))
    run = cyxnode.finetune(folder, chats, validation=0.2, num_train_epochs=2, learning_rate=0.01, dropout=0.1)
    assert run.status == "settled" and run.metrics[-1]["step"] == 4 and "validation_loss" in run.metrics[-1]
    tokens, base = torch.arange(8)[None], AutoModelForCausalLM.from_pretrained(folder)
    before = base(tokens).logits
    after = peft.PeftModel.from_pretrained(base, run.adapter)(tokens).logits
    with run.trained() as model:
        assert torch.equal(after, model.eval()(tokens).logits) and not torch.allclose(after, before, atol=1e-3)


def test_job_result_writes_the_adapter_from_the_journal(network, tmp_path):
    from transformers import AutoModelForCausalLM

    folder, data, adapter = save_tiny_model(tmp_path / "tiny"), tmp_path / "chats.jsonl", tmp_path / "adapter"
    data.write_bytes(conversations(4))
    options = f"--rank 3 --lr 0.01 --rpc {network.rpc} --faucet --json --output {adapter} --detach"
    ordered = in_process(network.home, "finetune", str(folder), str(data), *options.split())
    assert ordered.returncode == 0, ordered.stderr
    assert not list(adapter.glob("adapter_*"))
    command = ("job", "result", json.loads(ordered.stdout)["job_id"], "--rpc", network.rpc, "--json")
    assert json.loads(in_process(network.home, *command).stdout)["adapter"] == str(adapter)
    tokens, base = torch.arange(8)[None], AutoModelForCausalLM.from_pretrained(folder)
    before, model = base(tokens).logits, peft.PeftModel.from_pretrained(base, adapter)
    assert model.peft_config["default"].r == 3 and not torch.allclose(model(tokens).logits, before, atol=1e-3)
