"""A job that keeps its tables and activations in RAM has the bits of one that does not."""

import json

import pytest
import torch

from cyxnode.executor.judging.perturbation import Dithered
from cyxnode.executor.program.host_activations import HostActivations, upload
from cyxnode.executor.steps import computation, offloading
from cyxnode.executor.steps.computation import Computation
from cyxnode.executor.steps.offloading import WorkerMemory, choose_offloading, offloading_options
from cyxnode.executor.steps.order import check_order, memory_bytes
from cyxnode.executor.steps.validation import batch_metrics
from cyxnode.prepare.jobs.job import prepare
from cyxnode.prepare.spec import FinetuneSpec
from cyxnode.protocol.errors import DeviceFailed
from support.hubs.hub_server import serving, use_hub
from support.models.tiny_model import conversations, save_tiny_model
from support.training.training_orders import CPU

pytest.importorskip("peft")
pytestmark = pytest.mark.slow
AMPLE = 10**12


@pytest.fixture(scope="module")
def checked(tmp_path_factory):
    from transformers import AutoConfig, AutoModelForCausalLM

    from cyxnode.prepare.finetuning.lora import lora_job

    root = tmp_path_factory.mktemp("hub")
    folder = save_tiny_model(root / "me/tiny")
    config = AutoConfig.from_pretrained(folder, tie_word_embeddings=False)
    torch.manual_seed(0)
    AutoModelForCausalLM.from_config(config).bfloat16().save_pretrained(folder)
    chats = list(map(json.loads, conversations(4).splitlines()))
    training = {"precision": "bf16", "epochs": 2, "batch_size": 4, "validation": chats}
    with serving(root) as server, pytest.MonkeyPatch.context() as patches:
        use_hub(server, patches)
        ready = prepare(lora_job("me/tiny", chats, FinetuneSpec(quantize="nf4", dropout=0.2), training)[0])
    weights = {ready.order.hub_files[0].cid: (folder / "model.safetensors").read_bytes()}
    return check_order(ready.order, {**ready.blobs, **weights})


@pytest.fixture(autouse=True)
def tiny_jobs_offload(monkeypatch):
    monkeypatch.setattr(offloading, "OFFLOADED_FROM_BYTES", 0)


def results(compute):
    state = compute.update(compute.first, compute.gradient(compute.first, 0), 0)
    gradients = [variant.gradient(state, 1) for variant in (compute, compute.variant("float32"))]
    bits = [tensor.cpu().numpy().tobytes() for gradient in gradients for tensor in gradient.values()]
    return bits, batch_metrics(compute, state, 0)


def assert_same_bits(checked, device, monkeypatch):
    expected = results(Computation(checked, device))
    embeddings, heads = offloading._tables(checked)
    option = offloading._estimate(checked, embeddings | heads, heads, has_jury=True)
    monkeypatch.setattr(computation, "choose_offloading", lambda *_, **__: option)
    downloads = []
    download = HostActivations.download
    monkeypatch.setattr(HostActivations, "download", lambda *args: downloads.append(None) or download(*args))
    compute = Computation(checked, device, memory=WorkerMemory(0, 0, AMPLE))
    assert results(compute) == expected
    assert downloads and [compute._fixed[name].device for name in option.weights] == [device] * 2
    with Dithered(0):  # as when a worker checks itself
        compute.gradient(compute.first, 0)


def test_offloading_changes_no_bit(checked, monkeypatch):
    assert_same_bits(checked, CPU, monkeypatch)


@pytest.mark.gpu
def test_offloading_changes_no_bit_on_a_gpu(checked, device, monkeypatch):
    assert_same_bits(checked, device, monkeypatch)


def test_a_worker_offloads_only_if_vram_is_short_and_ram_is_not(checked):
    def choice(*memory):
        return choose_offloading(checked, usual, WorkerMemory(*memory), 0, has_jury=False)

    usual = memory_bytes(checked, has_jury=False)
    least = offloading_options(checked, usual, has_jury=False)[-1]
    assert choice(usual, usual, AMPLE) is None
    assert choice(usual, usual - 1, AMPLE) == least
    assert choice(usual, usual - 1, 0) is None, "the job fits once other programs have left the GPU"
    with pytest.raises(DeviceFailed, match=r"fits this GPU only with \d+ MB of RAM"):
        choice(usual - 1, usual - 1, 0)


def test_views_return_with_their_layout_and_share_one_copy():
    base = torch.arange(24.0).view(4, 6)
    views = {0: base.T[1:], 1: base[2].expand(3, 6)}
    host = HostActivations()
    restored = upload({slot: host.download(view) for slot, view in views.items()})
    for slot, view in views.items():
        assert torch.equal(restored[slot], view)
        assert (restored[slot].stride(), restored[slot].storage_offset()) == (view.stride(), view.storage_offset())
    assert restored[0].untyped_storage().data_ptr() == restored[1].untyped_storage().data_ptr() != base.data_ptr()
