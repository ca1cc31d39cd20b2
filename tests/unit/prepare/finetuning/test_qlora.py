"""`quantize="nf4"`: what nodes hold, and the adapter on the base model as bitsandbytes loads it."""

import json

import msgspec
import numpy as np
import psutil
import pytest
import torch

import cyxnode
from cyxnode.client.requester.adapter import AdapterPlan, export_adapter
from cyxnode.executor.data.mapped import bytes_of
from cyxnode.executor.program.document import ModelTensor, decode_document
from cyxnode.executor.steps.computation import Computation
from cyxnode.executor.steps.frozen import FrozenTensor, read_frozen
from cyxnode.executor.steps.order import check_order
from cyxnode.executor.training.trial import try_training
from cyxnode.prepare.jobs.job import load_named, prepare
from cyxnode.prepare.spec import FinetuneSpec
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.ports.machine import BlobFile
from support.hubs.hub_server import serving, use_hub
from support.models.tiny_model import conversations, save_tiny_model
from support.training.training_orders import CPU, finished, result_of

peft = pytest.importorskip("peft")
pytestmark = pytest.mark.slow
CHATS = [json.loads(line) for line in conversations(4).splitlines()]


@pytest.fixture
def folder(tmp_path, monkeypatch):
    with serving(tmp_path) as server:
        use_hub(server, monkeypatch)
        server.lists_files = True
        yield save_tiny_model(tmp_path / "me/tiny", layers=1)


def ordered(folder, **training):
    from cyxnode.prepare.finetuning.lora import lora_job

    job, _, config = lora_job("me/tiny", CHATS, FinetuneSpec(quantize="nf4"), {"lr": 0.01, **training})
    prepared = prepare(job)
    (file,) = prepared.order.hub_files
    return prepared.order, {**prepared.blobs, file.cid: (folder / "model.safetensors").read_bytes()}, config


@pytest.mark.long
def test_the_adapter_has_the_reported_loss_in_peft_with_bitsandbytes_and_when_exported(folder, tmp_path):
    pytest.importorskip("bitsandbytes")
    from transformers import AutoModelForCausalLM, BitsAndBytesConfig

    order, blobs, config = ordered(folder, validation=CHATS)
    outcome = finished(check_order(order, blobs))[2]
    adapter = export_adapter(AdapterPlan(config).encode(), "job", tmp_path, outcome.weights)
    batch = {name: torch.tensor(one) for name, one in load_named(CHATS, tokenizer=str(folder)).items()}

    def loss(**loading):
        base = AutoModelForCausalLM.from_pretrained(folder, dtype=torch.float32, **loading)
        model = peft.PeftModel.from_pretrained(base, adapter).train()  # else a CPU with AVX-512 computes in bf16
        return float(model(**batch).loss.detach())

    reported = outcome.metrics_micro[0] / 1e6
    nf4 = BitsAndBytesConfig(load_in_4bit=True, bnb_4bit_quant_type="nf4")
    assert loss(quantization_config=nf4) == pytest.approx(reported, abs=1e-5) != pytest.approx(loss(), abs=1e-4)
    merged = AutoModelForCausalLM.from_pretrained(cyxnode.export(adapter, tmp_path / "merged").path)
    assert float(merged(**batch).loss.detach()) == pytest.approx(reported, abs=1e-5)


@pytest.mark.long
def test_a_bf16_job_passes_its_trial_and_names_only_linear_layers(folder):
    order, blobs, _ = ordered(folder, precision="bf16")
    checked = check_order(order, blobs)
    names = checked.program.document.nf4
    assert len(names) == 7 and all("_proj.base_layer" in name for name in names)
    compute = Computation(checked, CPU)
    assert result_of(try_training(compute, CPU, 0.0)).objection == ""
    assert all(compute.probes(compute.update(compute.first, compute.gradient(compute.first, 0), 0), 0, [b"key"]))

    document = decode_document(blobs[order.program])
    hostile = msgspec.structs.replace(document, nf4=(document.names("trained")[0],))
    with pytest.raises(LocalError, match="is not a frozen floating-point tensor"):
        read_frozen(order, hostile, blobs)


def test_the_unquantized_file_does_not_stay_in_memory(tmp_path):
    size = 64 << 20
    path = tmp_path / "weights"
    path.write_bytes(bytes(size))
    array = np.frombuffer(bytes_of(BlobFile(path, size)), np.float32).reshape(-1, 1_024)
    FrozenTensor(ModelTensor("w", "float32", array.shape, "fixed"), "float32", array, on_hub=True, nf4=True).on(CPU)
    (resident,) = (one.rss for one in psutil.Process().memory_maps() if one.path == str(path))
    assert resident < size / 8


def test_an_unknown_format_is_refused_by_name():
    with pytest.raises(LocalError, match=r"quantize.*'int8'.*nf4"):
        FinetuneSpec(quantize="int8")
