"""A CPU that keeps float32 copies of a model's frozen bf16 weights computes the same bits as one that does not."""

import json
from dataclasses import replace

import pytest
import torch

from cyxnode.executor.program.fused import LINEAR_CROSS_ENTROPY
from cyxnode.executor.program.stored_weights import StoredWeight
from cyxnode.executor.steps import widening
from cyxnode.executor.steps.computation import Computation
from cyxnode.executor.steps.validation import batch_metrics
from cyxnode.executor.training.work import load
from cyxnode.prepare.jobs.job import prepare
from cyxnode.prepare.spec import FinetuneSpec
from cyxnode.protocol.order import encode_order
from cyxnode.protocol.ports.compute import ComputeMode, Order
from support.hubs.hub_server import serving, use_hub
from support.models.tiny_model import conversations, save_tiny_model
from support.training.training_orders import CPU

pytest.importorskip("peft")
pytestmark = pytest.mark.slow
AMPLE_BYTES = 10**12


@pytest.fixture(scope="module")
def order(tmp_path_factory):
    from transformers import AutoModelForCausalLM

    from cyxnode.prepare.finetuning.lora import lora_job

    root = tmp_path_factory.mktemp("hub")
    folder = save_tiny_model(root / "me/tiny", layers=1)
    AutoModelForCausalLM.from_pretrained(folder).bfloat16().save_pretrained(folder)
    chats = list(map(json.loads, conversations(4).splitlines()))
    training = {"precision": "float32", "epochs": 2, "batch_size": 4, "validation": chats}
    with serving(root) as server, pytest.MonkeyPatch.context() as patches:
        use_hub(server, patches)
        job = prepare(lora_job("me/tiny", chats, FinetuneSpec(), training)[0])
    weights = {job.order.hub_files[0].cid: (folder / "model.safetensors").read_bytes()}
    return Order(encode_order(job.order), {**job.blobs, **weights})


@pytest.fixture(scope="module")
def checked(order):
    return load(order, CPU).checked


def second_step(compute):
    state = compute.update(compute.first, compute.gradient(compute.first, 0), 0)
    return compute.gradient(state, 1), batch_metrics(compute, state, 0)


def test_widened_weights_give_the_same_bits_without_any_conversion(checked, monkeypatch):
    expected = second_step(Computation(checked, CPU, AMPLE_BYTES))
    widened = Computation(checked, CPU, AMPLE_BYTES, widens_weights=True)
    monkeypatch.delattr(StoredWeight, "materialize")
    torch.testing.assert_close(second_step(widened), expected, rtol=0, atol=0)


@pytest.mark.parametrize(
    ("ram_bytes", "mode", "judging", "is_widened"),
    [
        (AMPLE_BYTES, ComputeMode.TUNED, False, True),
        (0, ComputeMode.TUNED, False, False),
        (AMPLE_BYTES, ComputeMode.PLAIN, False, False),
        (AMPLE_BYTES, ComputeMode.TUNED, True, False),
    ],
    ids=["worker", "no spare RAM", "plain mode", "juror"],
)
def test_only_a_worker_with_spare_ram_widens_weights(order, ram_bytes, mode, judging, is_widened):
    compute = load(replace(order, mode=mode), CPU, judging=judging, available_bytes=ram_bytes)
    assert any(isinstance(weight, StoredWeight) for weight in compute._fixed.values()) != is_widened


def test_a_weight_that_another_operator_could_view_or_overwrite_stays_narrow(checked, monkeypatch):
    monkeypatch.setattr(widening, "_READERS", ("linear.default", LINEAR_CROSS_ENTROPY))
    compute = Computation(checked, CPU, AMPLE_BYTES, widens_weights=True)
    (name,) = (name for name, weight in compute._fixed.items() if isinstance(weight, StoredWeight))
    assert name.endswith("embed_tokens.weight")
