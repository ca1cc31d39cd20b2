"""Models whose frozen weights lie on a hub train exactly as they would if the buyer had uploaded them."""

from __future__ import annotations

import copy

import numpy as np
import pytest
import torch
from msgspec import UNSET, msgpack
from msgspec.structs import replace
from safetensors.torch import load_file, save_file
from torch import nn

import cyxnode
from cyxnode.client.requester.packed import read_packed, write_packed
from cyxnode.client.requester.result import Result
from cyxnode.client.runs.driver import needs_upload
from cyxnode.client.training.run import Run
from cyxnode.executor.data.tensors import read_tensors
from cyxnode.executor.steps.order import check_order
from cyxnode.executor.steps.predictions import BatchPredictor, check_predictions
from cyxnode.prepare.jobs.hub_upload import with_weights_uploaded
from cyxnode.prepare.jobs.job import Job, prepare
from cyxnode.prepare.jobs.order import Recipe
from cyxnode.prepare.request import prepare_request
from cyxnode.protocol.errors import LocalError, TransientError
from cyxnode.protocol.hub import access_key
from cyxnode.protocol.order import encode_order
from cyxnode.scheduler.buyer.log.phases import Outcome
from support.hubs.hub_server import COMMIT, serving
from support.processes.commands import in_process
from support.training.training_orders import CPU, finished

constants = pytest.importorskip("huggingface_hub.constants")
pytestmark = pytest.mark.slow
DATA = torch.linspace(-1, 1, 64).reshape(8, 8), torch.arange(8) % 2
TOKENS = np.random.default_rng(1).integers(0, 64, (4, 6))
LLAMA = {"vocab_size": 64, "hidden_size": 32, "intermediate_size": 64, "num_hidden_layers": 1, "num_attention_heads": 2}


def plain() -> nn.Module:
    return nn.Sequential(nn.Linear(8, 512), nn.BatchNorm1d(512), nn.Tanh(), nn.Linear(512, 2))


@pytest.fixture
def hub(tmp_path, monkeypatch):
    """Serve a hub with `me/plain`, whose weights are stored in bfloat16."""
    (tmp_path / "me/plain").mkdir(parents=True)
    torch.manual_seed(0)
    module = plain()
    module[1].running_mean.fill_(0.25)
    save_file(module.bfloat16().state_dict(), tmp_path / "me/plain/model.safetensors", {"format": "pt"})
    with serving(tmp_path) as server:
        monkeypatch.setattr(constants, "ENDPOINT", server.url)
        monkeypatch.setattr(
            constants, "HUGGINGFACE_CO_URL_TEMPLATE", server.url + "/{repo_id}/resolve/{revision}/{filename}"
        )
        monkeypatch.setattr(constants, "HF_HUB_CACHE", str(tmp_path / "cache"))
        yield server


def loaded(hub) -> nn.Module:
    module = plain()
    module.load_state_dict(load_file(hub.folder / "me/plain/model.safetensors"))
    module[:2].requires_grad_(False)
    return module


def shapes() -> nn.Module:
    return cyxnode.from_hub("me/plain", plain, dtype=torch.float32, load="3.*")


def job_of(module, data=DATA, **recipe) -> Job:
    return Job(model=module, data=data, batch_size=4, validation=0, recipe=Recipe(epochs=2, **recipe))


def with_files(hub, order, blobs) -> dict:
    return {**blobs, **{file.cid: (hub.folder / file.repository / file.path).read_bytes() for file in order.hub_files}}


def trained(hub, job: Job) -> bytes:
    prepared = prepare(job)
    return bytes(finished(check_order(prepared.order, with_files(hub, prepared.order, prepared.blobs)))[2].weights)


def test_shapes_train_like_the_loaded_model(hub, tmp_path) -> None:
    module = shapes()
    weights = trained(hub, job_of(module))
    assert weights == trained(hub, job_of(loaded(hub)))
    run = Run(module, Result("job", Outcome.COMPLETED, "", 0, weights, (), None), [])
    for target in module, loaded(hub):
        assert np.array_equal(run.load_into(target)[3].weight.detach(), read_tensors(weights)["3.weight"])
    assert load_file(run.save(tmp_path / "run") / "model.safetensors").keys() == read_tensors(weights).keys()


def test_the_order_names_the_file_and_survives_packing(hub, tmp_path) -> None:
    job_request = prepare_request(job_of(shapes()))
    (file,) = job_request.order.hub_files
    assert (file.revision, file.size) == (COMMIT, (hub.folder / "me/plain/model.safetensors").stat().st_size)
    assert job_request.order.fixed is None and job_request.hub_bytes == file.size <= job_request.size.judged_bytes
    write_packed(job_request, tmp_path / "order")
    assert read_packed(tmp_path / "order").order == job_request.order


@pytest.mark.filterwarnings("ignore:me/plain. not loaded")  # The job builds only a part of the stored model.
def test_a_job_file_may_name_a_hub_and_a_dry_run_says_that_no_step_was_tried(hub, tmp_path) -> None:
    lines = (
        "import cyxnode, torch",
        "from torch import nn",
        "_build = lambda: nn.Sequential(nn.Linear(8, 512), nn.Identity(), nn.Tanh(), nn.Linear(512, 2))",
        "model = cyxnode.from_hub('me/plain', _build, dtype=torch.float32, load='3.*')",
        "data, validation = (torch.randn(8, 8), torch.arange(8) % 2), 0",
    )
    (tmp_path / "job.py").write_text("\n".join(lines))
    result = in_process(tmp_path, "submit", "train", str(tmp_path / "job.py"), "--dry-run")
    assert result.returncode == 0, result.stderr
    assert "no step was tried here: nodes fetch" in result.stdout and "it works" not in result.stdout


@pytest.mark.parametrize(
    ("rest", "problem"), [([nn.Linear(512, 3)], "has the shape"), ([nn.Identity(), nn.Linear(2, 2)], "no weight of")]
)
def test_weights_in_load_are_not_downloaded_for_a_model_that_does_not_fit(hub, rest, problem) -> None:
    with pytest.raises(LocalError, match=problem):
        cyxnode.from_hub("me/plain", lambda: plain()[:3].extend(copy.deepcopy(rest)), load="0.*")
    assert hub.sent_bytes < 2_000  # the header


def test_predictions_use_the_hubs_weights(hub) -> None:
    job_request = prepare_request(
        cyxnode.PredictJob(model=cyxnode.from_hub("me/plain", plain, dtype=torch.float32), data=DATA[0])
    )
    checked = check_predictions(job_request.order, with_files(hub, job_request.order, job_request.blobs))
    assert torch.allclose(BatchPredictor(checked, CPU).outputs(0), loaded(hub).eval()(DATA[0]), atol=1e-6)


@pytest.mark.parametrize("precision", ["float32", "bf16"])
@pytest.mark.long
def test_a_lora_of_a_sharded_llama_trains_like_the_loaded_one(hub, precision) -> None:
    peft = pytest.importorskip("peft")
    transformers = pytest.importorskip("transformers")
    folder = hub.folder / "me/llama"
    dtype = torch.bfloat16 if precision == "bf16" else torch.float32
    base = transformers.LlamaForCausalLM(transformers.LlamaConfig(tie_word_embeddings=True, **LLAMA))
    base.bfloat16().save_pretrained(folder, max_shard_size="12KB")
    shards = list(folder.glob("*.safetensors"))

    def job(model) -> Job:
        torch.manual_seed(1)
        model = peft.get_peft_model(
            model, peft.LoraConfig(target_modules=["q_proj", "down_proj"], task_type="CAUSAL_LM")
        )
        return job_of(model, {"input_ids": TOKENS, "labels": TOKENS}, precision=precision)

    remote = job(cyxnode.from_hub("me/llama", transformers.AutoModelForCausalLM, dtype=dtype))
    assert trained(hub, remote) == trained(hub, job(transformers.LlamaForCausalLM.from_pretrained(folder, dtype=dtype)))
    headers = sum(16 + int.from_bytes(shard.read_bytes()[:8], "little") for shard in shards)
    assert len(shards) > 1 and hub.sent_bytes == headers
    with pytest.warns(UserWarning, match="has no score.weight: newly initialised"):
        assert cyxnode.from_hub("me/llama", transformers.LlamaForSequenceClassification).score.weight.requires_grad
    with pytest.raises(LocalError, match=r"layers\.1\..*has no weight of this name"):
        cyxnode.from_hub("me/llama", transformers.LlamaForCausalLM, num_hidden_layers=2)


def test_a_node_computes_on_the_file_itself(hub) -> None:
    module = nn.Sequential(cyxnode.from_hub("me/plain", plain)[0], nn.Linear(512, 2))
    job = Job(
        model=module,
        data=DATA,
        validation=0,
        loss=lambda model, batch: model[1](model[0](batch[0].bfloat16()).float()).sum(),
    )
    prepared = prepare(job)
    blobs = with_files(hub, prepared.order, prepared.blobs)
    (file,) = prepared.order.hub_files
    weight = check_order(prepared.order, blobs).frozen.on(CPU)["0.weight"]
    start = np.frombuffer(blobs[file.cid], np.uint8).ctypes.data
    assert weight.dtype == torch.bfloat16 and start < weight.data_ptr() < start + file.size
    first, second = file.tensors
    for tensors, parts, message in (
        ((replace(first, offset=file.size - 2), second), UNSET, "lies beyond its end"),
        ((first, first), UNSET, "is named twice"),
        ((first, first, second), (0, 2, 0), "lacks a part"),
        ((first, first, first, second), (0, 1, 2, 0), "cannot be made of these 3 parts"),
        ((first, replace(first, dtype="float16"), second), (0, 1, 0), "cannot be made of these 2 parts"),
        ((first,), UNSET, "does not match the captured graph"),
    ):
        with pytest.raises(LocalError, match=message):
            check_order(replace(prepared.order, hub=(replace(file, tensors=tensors, parts=parts),)), blobs)


def test_a_linked_weight_that_was_changed_is_uploaded_and_not_replaced(hub) -> None:
    module = cyxnode.link_to_hub(loaded(hub), "me/plain")
    assert prepare(job_of(module)).order.fixed is None
    module[0].weight[7, 3] += 1e-6  # less than bfloat16 can tell
    with pytest.warns(UserWarning, match=r"1 frozen weights differ .* first 0\.weight"):
        prepared = prepare(job_of(module))
        assert trained(hub, job_of(module)) == trained(hub, job_of(copy.deepcopy(module)))
    assert read_tensors(prepared.blobs[prepared.order.fixed]).keys() == {"0.weight"} and prepared.order.hub_files


def test_a_linked_model_that_has_the_whole_file_downloads_nothing(hub) -> None:
    module = nn.Sequential(nn.Linear(8, 512), nn.Linear(512, 2))
    save_file(module.state_dict(), hub.folder / "me/plain/other.safetensors")
    cyxnode.link_to_hub(module, "me/plain", weights="other.safetensors")[0].requires_grad_(False)
    assert prepare(job_of(module)).order.fixed is None and hub.sent_bytes < 1_000


@pytest.mark.parametrize(
    "change",
    [
        lambda module: module[0].weight.mul_(2),
        lambda module: setattr(module[0].weight, "data", torch.zeros(512, 8)),
        lambda module: module.half().float(),
        lambda module: module.load_state_dict(plain().state_dict()),
        lambda module: module(DATA[0]),
    ],
)
def test_a_placeholder_can_be_neither_changed_nor_computed_with(hub, change) -> None:
    with pytest.raises((LocalError, RuntimeError), match=r"needs the values of me/plain:0\.weight"):
        change(shapes())


def test_what_shapes_cannot_check_is_refused(hub) -> None:
    with pytest.raises(LocalError, match=r"0\.weight: is trainable, but its values were not downloaded"):
        prepare(job_of(shapes().requires_grad_()))
    module = shapes()
    module[3].weight.register_hook(lambda gradient: 2 * gradient)
    with pytest.raises(LocalError, match=r"cannot check that it keeps the gradient hook of 3\.weight"):
        prepare(job_of(module))


def test_what_is_wrong_with_a_repository_is_said(hub) -> None:
    (hub.folder / "me/plain/broken.safetensors").write_bytes((20).to_bytes(8, "little") + bytes(40))
    for arguments, message in (
        ({"repository": "me/none"}, "no public repository me/none"),
        ({"revision": "other"}, "no such revision"),
        ({"weights": "other.safetensors"}, "no such safetensors file"),
        ({"weights": "broken.safetensors"}, "cannot be read"),
        ({"load": "head.*"}, "matches no weight"),
        ({"architecture": lambda: nn.Sequential(nn.Linear(8, 4))}, r"has the shape \[4, 8\]"),
    ):
        with pytest.raises(LocalError, match=message):
            cyxnode.from_hub(**{"repository": "me/plain", "architecture": plain} | arguments)
    hub.status = 401
    with pytest.raises(LocalError, match="me/plain is gated"):
        shapes()
    hub.status = 418
    with pytest.raises(TransientError, match="does not serve me/plain now"):
        shapes()


def test_a_gated_model_needs_the_buyers_own_access(hub, tmp_path, monkeypatch) -> None:
    hub.gated["me/plain"] = "granted"
    monkeypatch.setattr(constants, "HF_TOKEN_PATH", str(tmp_path / "token"))
    monkeypatch.delenv("HF_TOKEN", raising=False)
    with pytest.raises(LocalError, match=r"is gated \(fix: request access on .*/me/plain, and log in"):
        shapes()
    monkeypatch.setenv("HF_TOKEN", "another")
    with pytest.raises(LocalError, match="your account has no access"):
        shapes()
    monkeypatch.setenv("HF_TOKEN", "granted")
    job_request = prepare_request(job_of(shapes()))
    (file,) = job_request.order.gated_files
    data = (hub.folder / "me/plain/model.safetensors").read_bytes()
    assert job_request.access_key == access_key(
        data[at : at + count] for at, count in file.samples(job_request.order.secret)
    )
    write_packed(job_request, tmp_path / "order")
    assert read_packed(tmp_path / "order").access_key == job_request.access_key


def test_a_gated_model_is_uploaded_in_its_stored_type_and_trains_alike(hub, monkeypatch) -> None:
    hub.gated["me/plain"] = "granted"
    monkeypatch.setenv("HF_TOKEN", "granted")
    job_request = prepare_request(job_of(shapes()))
    assert needs_upload(job_request, ("GATED", "MEMORY"))
    assert not needs_upload(job_request, ("PRICE",))
    uploaded = with_weights_uploaded(job_request)
    assert not uploaded.order.hub_files and not uploaded.access_key
    weights = finished(check_order(uploaded.order, uploaded.blobs))[2].weights
    assert (
        weights
        == finished(check_order(job_request.order, with_files(hub, job_request.order, job_request.blobs)))[2].weights
    )


def test_a_gated_model_that_is_too_large_to_upload_is_not_downloaded(hub, monkeypatch) -> None:
    hub.gated["me/plain"] = "granted"
    monkeypatch.setenv("HF_TOKEN", "granted")
    job_request = prepare_request(job_of(shapes()))
    before = hub.sent_bytes
    monkeypatch.setattr("cyxnode.prepare.jobs.hub_weights.STORED_MAX_BYTES", 1_000)
    with pytest.raises(LocalError, match="weights to upload"):
        with_weights_uploaded(job_request)
    assert hub.sent_bytes == before


def test_a_public_file_of_whole_tensors_is_encoded_as_in_earlier_orders(hub) -> None:
    (file,) = msgpack.decode(encode_order(prepare(job_of(shapes())).order))["hub"]
    assert list(file) == ["repository", "revision", "path", "sha256", "size", "tensors"]
    assert {len(tensor) for tensor in file["tensors"]} == {3}
