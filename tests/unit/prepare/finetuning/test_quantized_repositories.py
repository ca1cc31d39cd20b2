"""Quantized repositories and NF4 experts have the same values in training, in PEFT, in exports and in the converter."""

import json
import shutil

import pytest

import cyxnode
from cyxnode.client.requester.adapter import AdapterPlan, export_adapter
from cyxnode.executor.program.quantized_weights import QuantizedWeight
from cyxnode.executor.steps.computation import Computation
from cyxnode.executor.steps.order import check_order
from cyxnode.executor.steps.validation import evaluate
from cyxnode.extensions.serving.buyer.chat.adapter_folder import read_adapter
from cyxnode.extensions.serving.gguf.conversion_job import ConversionJob
from cyxnode.extensions.serving.gguf.location import gguf_file
from cyxnode.prepare.jobs.job import load_named, prepare
from cyxnode.prepare.spec import FinetuneSpec
from cyxnode.protocol.errors import LocalError
from support.hubs.hub_server import serving, use_hub
from support.models.gguf_families import saved_family
from support.models.published_models import load_published, save_published, torch
from support.models.quantized_models import load_dequantized, load_file, quantize_folder, quantize_tensor, save_file
from support.serving.sandboxed_converter import converter_output
from support.training.training_orders import CPU, result_of
from support.training.verified_steps import is_right, train_and_judge

peft = pytest.importorskip("peft")
pytest.importorskip("bitsandbytes")
lora_job = pytest.importorskip("cyxnode.prepare.finetuning.lora").lora_job
pytestmark = [
    pytest.mark.slow,
    pytest.mark.filterwarnings("ignore:conversations are not packed"),
    pytest.mark.filterwarnings("ignore::cyxnode.prepare.datasets.notes.DataWarning"),
]
CHATS = [{"prompt": "Tide?", "completion": "low"}]
LAYER = "model.layers.0.mlp.up_proj.weight"


@pytest.fixture
def folder(tmp_path, monkeypatch):
    with serving(tmp_path) as server:
        use_hub(server, monkeypatch)
        server.lists_files = True
        yield tmp_path / "me/model"


def train_and_compare(folder, reference, model="me/model", **settings):
    """Train with a juror, compare the loss with PEFT's on `reference` and with the export's, and return the adapter."""
    training = {"lr": 0.005, "max_steps": 3, "validation": CHATS}
    job, _, config = lora_job(model, CHATS, FinetuneSpec(**settings), training)
    prepared = prepare(job)
    files = {file.cid: (folder / file.path).read_bytes() for file in prepared.order.hub_files}
    assert bool(files) == (model == "me/model") != ("base_files.json" in config["adapter_documents"])
    assert not any("will not work" in note for note in job.data.notes)
    checked = check_order(prepared.order, {**prepared.blobs, **files})
    document = checked.program.document
    expert_names = {tensor.name for tensor in document.tensors if len(tensor.shape) == 3}
    assert document.quantized or not expert_names.isdisjoint(document.nf4 or ())
    assert checked.frozen.fetched_bytes < 1.05 * (folder / "model.safetensors").stat().st_size
    compute = Computation(checked, CPU)
    ranks = set()
    dequantize = QuantizedWeight.dequantize
    with pytest.MonkeyPatch.context() as patches:
        patches.setattr(QuantizedWeight, "dequantize", lambda self: ranks.add(len(self.shape)) or dequantize(self))
        state, finding = train_and_judge(compute)
    assert is_right(finding), finding
    assert ranks == {2}, "experts are dequantized one at a time"
    adapter = export_adapter(AdapterPlan(config).encode(), "job", folder.parent, compute.deliver(state))
    columns = load_named(CHATS, tokenizer=job.tokenizer, length=1_024, pad_to_length=False)
    example = {column: torch.tensor(columns[column]).long() for column in ("input_ids", "labels")}
    reported = pytest.approx(result_of(evaluate(compute, state))[0] / 1e6, abs=1e-4)
    assert peft.PeftModel.from_pretrained(reference, adapter)(**example).loss.item() == reported
    merged = cyxnode.export(adapter, folder.parent / "merged", dtype="float32").path
    assert type(reference).from_pretrained(merged)(**example).loss.item() == reported
    return adapter


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "form", "is_local"),
    [
        ("gpt-oss", "mxfp4", False),
        pytest.param("llama-3.2", "dynamic", True, marks=pytest.mark.soak),
        pytest.param("qwen3", "fp8-block", False, marks=pytest.mark.soak),
        pytest.param("ministral-3", "fp8-tensor", True, marks=pytest.mark.soak),
        pytest.param("phi-4", "fp4", False, marks=pytest.mark.soak),
    ],
)
def test_a_quantized_model_has_the_loss_of_peft(folder, name, form, is_local):
    save_published(name, folder)
    quantize_folder(folder, form)
    settings = {} if form == "mxfp4" else {"quantize": "nf4"}  # It must not round the layers that were skipped.
    train_and_compare(folder, load_dequantized(folder), folder if is_local else "me/model", **settings)


@pytest.mark.long
def test_nf4_rounds_experts_as_bitsandbytes_would(folder):
    model, _ = saved_family("qwen3-moe", folder, num_hidden_layers=1)
    for name, weight in model.named_parameters():
        if "_proj" in name:
            weight.data = quantize_tensor(name, weight.data.flatten(0, -2), "nf4")[1].view(weight.shape)
    adapter = train_and_compare(folder, model, quantize="nf4")
    assert read_adapter(adapter, "a").source.adapter.nf4_experts is True
    earlier_record = {"quantize": "nf4", "precision": "float32"}
    (adapter / "base_quantization.json").write_text(json.dumps(earlier_record))
    assert lora_job(adapter, CHATS, FinetuneSpec(), {})[2]["base_quantization"] == earlier_record


@pytest.mark.parametrize(
    ("name", "form"),
    [("nemotron-3", "dynamic"), ("nemotron-3", "fp8-block"), ("ministral-3", "fp8-tensor"), ("gpt-oss", "mxfp4")],
)
def test_the_loader_and_the_converter_read_the_dequantized_values(folder, tmp_path, name, form):
    model, _ = save_published(name, folder)
    plain = shutil.copytree(folder, tmp_path / "plain")
    save_file(quantize_folder(folder, form), plain / "model.safetensors", {"format": "pt"})
    loaded = cyxnode.from_hub("me/model", type(model), dtype=torch.float32, load="*_proj*")
    for key, weight in load_published(name, plain).named_parameters():
        assert "_proj" not in key or torch.equal(loaded.get_parameter(key), weight), key
    expected = gguf_file(str(plain), tmp_path, print, "F32").read_bytes()
    assert gguf_file(str(folder), tmp_path, print, "F32").read_bytes() == expected


@pytest.mark.long
async def test_the_sandboxed_converter_dequantizes(tmp_path):
    save_published("llama-3.2", tmp_path / "model")
    quantize_folder(tmp_path / "model", "dynamic")
    expected = gguf_file(str(tmp_path / "model"), tmp_path, print, "Q8_0").read_bytes()
    shard = tmp_path / "model/model.safetensors"
    data = shard.read_bytes()
    job = ConversionJob("model", ((data[: 8 + int.from_bytes(data[:8], "little")], len(data)),))
    assert await converter_output(shard.parent, job, [shard], len(expected)) == expected


def test_quantize_leaves_the_skipped_layers_of_a_folder_alone(tmp_path, capsys):
    save_published("llama-3.2", tmp_path)
    quantize_folder(tmp_path, "dynamic")
    assert "base_quantization" not in lora_job(tmp_path, CHATS, FinetuneSpec(quantize="nf4"), {})[2]
    assert "quantize is not applied" in capsys.readouterr().err


def test_a_malformed_repository_is_refused_without_downloading_it(folder):
    save_published("llama-3.2", folder, num_hidden_layers=1)
    values = quantize_folder(folder, "nf4")
    stored = {name: tensor.clone() for name, tensor in load_file(folder / "model.safetensors").items()}
    save_file(stored | quantize_tensor(LAYER, values[LAYER].view(2, -1), "nf4")[0], folder / "model.safetensors")
    with pytest.raises(LocalError, match=r"up_proj.weight' has the shape \[2, \d+\], and the model needs"):
        lora_job("me/model", CHATS, FinetuneSpec(), {})
