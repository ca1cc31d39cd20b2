"""An export keeps an update that is smaller than the precision of its weights, and reports what its files hold."""

import json

import pytest
import torch
from safetensors.torch import load_file

import cyxnode
from cyxnode.extensions.serving.export.rounding import FloatFormat, UpdateMeasurement, chunks_to_write
from cyxnode.protocol.errors import LocalError
from support.models.random_adapters import save_adapter
from support.models.tiny_model import save_tiny_model
from support.processes.commands import in_process

transformers = pytest.importorskip("transformers", reason="needs the extra finetune")
gguf = pytest.importorskip("gguf", reason="needs the extra llama")
pytestmark = pytest.mark.slow
LAYER = "model.layers.0.mlp.up_proj"
load = transformers.AutoModelForCausalLM.from_pretrained


@pytest.fixture(scope="module")
def base(tmp_path_factory):
    folder = save_tiny_model(tmp_path_factory.mktemp("base"))
    sizes = {"hidden_size": 128, "intermediate_size": 4096, "num_hidden_layers": 1, "initializer_range": 0.19}
    config = transformers.AutoConfig.from_pretrained(folder, **sizes)
    transformers.AutoModelForCausalLM.from_config(config, dtype=torch.bfloat16).save_pretrained(folder)
    return folder


def save_update(base, folder, size=2e-4):
    """Save an adapter of one layer, and return that layer's weight and update."""
    save_adapter(load(base, dtype=torch.float32), folder, size, target_modules=["up_proj"], lora_alpha=8)
    left, right = (
        load_file(folder / "adapter_model.safetensors")[f"base_model.model.{LAYER}.lora_{side}.weight"] for side in "BA"
    )
    return load_file(base / "model.safetensors")[f"{LAYER}.weight"].float(), 4 * left @ right


def share_of(update, movement):
    return float((movement * update).sum() / update.square().sum())


def quantized(weight, name):
    tensor_type = gguf.GGMLQuantizationType[name.upper()]
    return torch.tensor(gguf.dequantize(gguf.quantize(weight.numpy(), tensor_type), tensor_type))


def gguf_weight(path):
    (tensor,) = (tensor for tensor in gguf.GGUFReader(path).tensors if tensor.name == "blk.0.ffn_up.weight")
    return torch.tensor(gguf.dequantize(tensor.data, tensor.tensor_type))


@pytest.mark.parametrize("dtype", [torch.bfloat16, torch.float16])
def test_dithering_chooses_between_the_two_neighbours(dtype):
    numbers = torch.arange(-(2**15), 2**15, dtype=torch.int16).view(dtype)
    near = numbers[numbers.abs() < torch.finfo(dtype).max]
    for direction in (-torch.inf, torch.inf):
        far = torch.nextafter(near, torch.full_like(near, direction)).float()
        values = near.float() + (far - near.float()) / 4
        assert torch.equal(FloatFormat(dtype).dithered(values, torch.full_like(values, 0.24)), far)
        assert torch.equal(FloatFormat(dtype).dithered(values, torch.full_like(values, 0.25)), near.float())


def test_the_last_digits_of_a_quick_sum_do_not_choose_the_rounding(monkeypatch):
    """Rounding to nearest loses the whole update of 16 weights, which is just within four standard errors."""
    before = torch.ones(16, dtype=torch.bfloat16)
    after = before.float() + 2**-9
    monkeypatch.setattr("cyxnode.extensions.serving.export.rounding._BIAS_MAX", 0)
    monkeypatch.setattr(torch.Tensor, "dot", lambda left, right: 0.9999 * torch.dot(left, right))
    (values,) = chunks_to_write(before, after, FloatFormat(torch.bfloat16), "seed", UpdateMeasurement())
    assert torch.equal(values, after)


@pytest.mark.parametrize("dtype", [None, "float16", "float32"])
def test_a_folder_keeps_a_small_update_reproducibly(base, tmp_path, dtype):
    weight, update = save_update(base, tmp_path / "adapter")
    assert share_of(update, (weight + update).bfloat16() - weight) < 0.5
    first, second = (cyxnode.export(tmp_path / "adapter", tmp_path / name, dtype=dtype) for name in "ab")
    written = load(first.path).state_dict()[f"{LAYER}.weight"]
    assert str(written.dtype) == f"torch.{first.weight_type}" == f"torch.{dtype or 'bfloat16'}"
    assert 0.95 < first.update_kept < 1.05
    assert first.update_kept == pytest.approx(share_of(update, written - weight), abs=1e-3)
    assert first.rounding_noise == pytest.approx(float((written - weight - update).norm() / update.norm()), abs=1e-3)
    assert (first.path / "model.safetensors").read_bytes() == (second.path / "model.safetensors").read_bytes()


@pytest.mark.parametrize("quantize", ["q8_0", "q5_1", "q5_0", "q4_1", "q4_0", "bf16", "f16", "f32"])
def test_a_gguf_file_reports_what_it_holds(base, tmp_path, quantize):
    weight, update = save_update(base, tmp_path / "adapter", 6e-4)
    exported = cyxnode.export(tmp_path / "adapter", tmp_path / "a.gguf", format="gguf", quantize=quantize)
    movement = gguf_weight(exported.path) - quantized(weight, quantize)
    assert exported.update_kept == pytest.approx(share_of(update, movement), abs=2e-3)
    assert 0.95 < exported.update_kept < 1.1


@pytest.mark.parametrize(("quantize", "size"), [("q8_0", 6e-4), ("q4_0", 6e-3), ("q5_1", 3e-3)])
def test_an_update_survives_on_a_base_that_was_quantized_before(base, tmp_path, quantize, size):
    model = load(base, dtype=torch.float32)
    model.get_submodule(LAYER).weight.data = quantized(model.get_submodule(LAYER).weight.data, quantize)
    model.save_pretrained(save_tiny_model(tmp_path / "base"))
    weight, update = save_update(tmp_path / "base", tmp_path / "adapter", size)
    assert share_of(update, quantized(weight + update, quantize) - weight) < 0.3
    exported = cyxnode.export(tmp_path / "adapter", tmp_path / "a.gguf", format="gguf", quantize=quantize)
    assert 0.95 < share_of(update, gguf_weight(exported.path) - weight) < 1.05


def test_a_k_quant_keeps_the_update(base, tmp_path):
    save_adapter(load(base, dtype=torch.float32), tmp_path / "adapter", 6e-3, target_modules=["down_proj"])
    exported = cyxnode.export(tmp_path / "adapter", tmp_path / "a.gguf", format="gguf", quantize="q4_k_m")
    assert "Q6_K" in {tensor.tensor_type.name for tensor in gguf.GGUFReader(exported.path).tensors}
    assert exported.weight_type == "q4_k_m" and 0.9 < exported.update_kept < 1.1


def test_quantizing_does_not_exaggerate_a_small_update(base, tmp_path):
    weight, update = save_update(base, tmp_path / "adapter", 5e-5)
    nearest = quantized(weight + update, "q8_0")
    assert share_of(update, nearest - quantized(weight, "q8_0")) > 1.15
    exported = cyxnode.export(tmp_path / "adapter", tmp_path / "a.gguf", format="gguf", quantize="q8_0")
    assert exported.update_kept == pytest.approx(1, abs=0.1)
    assert (gguf_weight(exported.path) - weight).norm() < 1.01 * (nearest - weight).norm()


@pytest.fixture
def one_weight_adapter(base, tmp_path):
    """An adapter that moves a single weight by a thousandth of a bfloat16 step, which no rounding can keep."""
    model = load(base, dtype=torch.float32)
    model.model.norm.weight.data[0] += 1e-5
    save_adapter(model, tmp_path / "adapter", 0, modules_to_save=["model.norm"])
    return tmp_path / "adapter"


def test_only_a_default_type_is_widened(one_weight_adapter, tmp_path):
    default = cyxnode.export(one_weight_adapter, tmp_path / "default")
    assert (default.update_kept, load(default.path).dtype) == (1, torch.float32)
    assert default.notes == ("bfloat16 keeps only 0.0 % of the update, so a wider type is written",)
    chosen = in_process(
        tmp_path, "export", str(one_weight_adapter), "--output", str(tmp_path / "a"), "--dtype", "bfloat16"
    )
    assert "the bfloat16 weights keep 0.0 % of the adapter's update" in chosen.stdout
    assert "choose a wider type" in chosen.stderr


def test_both_commands_report_the_measurement_as_json(base, tmp_path):
    adapter = tmp_path / "adapter"
    save_update(base, adapter)
    exported = in_process(tmp_path, "export", str(adapter), "--format", "gguf", "--output", f"{adapter}.gguf", "--json")
    added = in_process(tmp_path / "home", "models", "add", "mine", "--from", str(adapter), "--skip-test", "--json")
    for report in (json.loads(exported.stdout), json.loads(added.stdout)):
        assert report["weight_type"] == "q8_0"
        assert 0.95 < report["update_kept"] < 1.05 < report["rounding_noise"]


@pytest.mark.parametrize("options", [{"dtype": "float16"}, {"format": "gguf", "quantize": "f16"}])
def test_weights_that_overflow_are_refused(base, tmp_path, options):
    save_update(base, tmp_path / "adapter", 1e3)
    with pytest.raises(LocalError, match="do not fit"):
        cyxnode.export(tmp_path / "adapter", tmp_path / "a.gguf", **options)
