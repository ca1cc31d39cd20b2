"""From a model's name to the adapter that PEFT loads, with the worker's own trainer in this process."""

import json
import shutil
import socket
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest
import torch

import cyxnode
from cyxnode.client.requester.adapter import WEIGHTS, AdapterPlan, export_adapter
from cyxnode.common.hints import extra_command
from cyxnode.executor.steps.order import check_order
from cyxnode.prepare.jobs.job import load_named, prepare
from cyxnode.prepare.spec import FinetuneSpec
from cyxnode.protocol.errors import LocalError
from support.hubs.hub_server import COMMIT, serving, use_hub
from support.models.tiny_model import conversations, save_tiny_model
from support.processes.commands import assert_one_line, in_process
from support.training.training_orders import finished

peft = pytest.importorskip("peft")
pytestmark = [pytest.mark.slow]
pytestmark += [pytest.mark.filterwarnings("ignore:.torch.jit.script_method")]  # bitsandbytes, when PEFT imports it
CHATS = [json.loads(line) for line in conversations(4).splitlines()]


@pytest.fixture(scope="module")
def saved(tmp_path_factory):
    return save_tiny_model(tmp_path_factory.mktemp("tiny"), layers=1)


@pytest.fixture
def folder(saved, tmp_path):
    return shutil.copytree(saved, tmp_path / "me/tiny")


@pytest.fixture
def hub(folder, tmp_path, monkeypatch):
    with serving(tmp_path) as server:
        use_hub(server, monkeypatch)
        yield server


def job_of(model, data=CHATS, validation=None, **settings):
    from cyxnode.client.training.training import check_by_shapes
    from cyxnode.prepare.finetuning.lora import lora_job

    training = {"lr": 0.01, "validation": validation}
    job, _, config = lora_job(model, data, FinetuneSpec(**settings), training, check_by_shapes)
    return job, config


def configure(folder, **changes):
    path = folder / "config.json"
    path.write_text(json.dumps(json.loads(path.read_text()) | changes))


def test_the_adapter_of_a_hub_model_is_that_of_a_plain_loop(hub, folder, tmp_path):
    from transformers import AutoModelForCausalLM

    job, config = job_of("me/tiny", rank=2, alpha=6)
    prepared = prepare(job)
    [file] = prepared.order.hub_files
    assert hub.sent_bytes < file.size / 10
    blobs = {**prepared.blobs, file.cid: (folder / "model.safetensors").read_bytes()}
    weights = finished(check_order(prepared.order, blobs))[2].weights
    adapter = export_adapter(AdapterPlan(config).encode(), "job", tmp_path, weights)

    model = job_of(folder, rank=2, alpha=6)[0].model
    padded = load_named(CHATS, tokenizer=str(folder))
    batch = {name: torch.tensor(one) for name, one in padded.items()}
    before = model(**batch).logits
    optimizer = torch.optim.AdamW([one for one in model.parameters() if one.requires_grad], lr=0.01, weight_decay=0)
    for _ in range(3):
        optimizer.zero_grad()
        model(**batch).loss.backward()
        torch.nn.utils.clip_grad_norm_(model.parameters(), 1.0)
        optimizer.step()
    loaded = peft.PeftModel.from_pretrained(AutoModelForCausalLM.from_pretrained(folder), adapter)
    assert loaded.peft_config["default"].base_model_name_or_path == "me/tiny"
    torch.testing.assert_close(loaded(**batch).logits, model(**batch).logits, atol=1e-3, rtol=0)
    assert not torch.allclose(before, model(**batch).logits, atol=1e-2)


@pytest.mark.parametrize("upload_base", [False, True])
def test_an_adapter_has_its_chat_template_and_the_commit_of_its_base(hub, folder, tmp_path, upload_base):
    from safetensors.torch import save
    from transformers import AutoTokenizer

    template = "{# é #}" + AutoTokenizer.from_pretrained(folder).chat_template
    config = job_of("me/tiny", chat_template=template, upload_base=upload_base)[1]
    adapter = export_adapter(AdapterPlan(config).encode(), "job", tmp_path, save({}))
    assert (adapter / "chat_template.jinja").read_text(encoding="utf-8") == template
    assert peft.PeftConfig.from_pretrained(adapter).revision == COMMIT


def test_weights_that_nodes_cannot_fetch_are_uploaded_with_a_warning(hub, folder):
    from safetensors.torch import load_file

    torch.save(load_file(folder / "model.safetensors"), folder / "pytorch_model.bin")
    (folder / "model.safetensors").unlink()
    with pytest.warns(UserWarning, match="loaded here and uploaded"):
        model = job_of("me/tiny")[0].model
    assert model(torch.tensor([[1, 2]])).logits.isfinite().all()


@pytest.mark.parametrize(
    ("changes", "settings", "problem"),
    [
        ({"num_hidden_layers": 2}, {}, r"model.model.layers.1.*has no weight of this name"),
        ({"intermediate_size": 48}, {}, r"has the shape \[48, 32\]"),
        ({}, {"upload_base": True, "target_modules": ("v_prj",)}, "has no module 'v_prj'"),
        ({"vocab_size": 64}, {"upload_base": True}, "and there are 64"),
        ({"num_hidden_layers": 2}, {"upload_base": True}, "has no weight model.layers.1"),
        ({"intermediate_size": 48}, {"upload_base": True}, r"has the shape \[48, 32\]"),
    ],
)
def test_what_cannot_work_is_refused_before_any_download(hub, folder, changes, settings, problem):
    from safetensors.torch import load, save_file

    configure(folder, **changes)
    if size := changes.get("vocab_size"):  # a tokenizer that does not fit the weights
        weights = load((path := folder / "model.safetensors").read_bytes())
        save_file({name: one[:size] for name, one in weights.items()}, path, {"format": "pt"})
    with pytest.raises(LocalError, match=problem):
        job_of("me/tiny", **settings)
    assert hub.sent_bytes < (folder / "model.safetensors").stat().st_size / 10


UNUSED_CLIENT = SimpleNamespace(account=SimpleNamespace(folder=Path("unused")))


class _Doubled(torch.autograd.Function):
    forward = staticmethod(lambda ctx, x: 2 * x)
    backward = staticmethod(lambda ctx, gradient: 2 * gradient)


def activate_with(monkeypatch, function):
    from transformers.activations import ACT2FN

    monkeypatch.setitem(ACT2FN, "silu", lambda: function)


@pytest.mark.parametrize(
    ("activation", "training", "problem"),
    [
        (lambda x: x if x.sum() > 0 else -x, {}, "has data-dependent control flow"),
        (lambda x: _Doubled.apply(x) + torch.special.bessel_j0(x), {}, "bessel"),
        (None, {"patience": 1}, "needs a validation set"),
        (None, {"nodes": 2, "rounds": 2}, "rounds: 2 is not allowed"),
        (None, {"nodes": 1, "pin": True}, "does not work with nodes"),
        (None, {"tensorboard": "logs"}, "tensorboard: is not installed"),
        (None, {}, "weights to upload"),
    ],
)
@pytest.mark.long
def test_a_job_is_checked_before_its_weights_are_downloaded_for_an_upload(
    hub, folder, monkeypatch, activation, training, problem
):
    monkeypatch.setitem(sys.modules, "torch.utils.tensorboard", None)
    if "upload" in problem:
        monkeypatch.setattr("cyxnode.prepare.jobs.hub_weights.STORED_MAX_BYTES", 10_000)
    if activation is not None:
        activate_with(monkeypatch, activation)
    with pytest.raises(LocalError, match=problem):
        cyxnode.finetune("me/tiny", CHATS, upload_base=True, client=UNUSED_CLIENT, **training)
    assert hub.sent_bytes < (folder / "model.safetensors").stat().st_size / 10


def test_the_early_check_refuses_no_job_that_works_with_the_weights(hub, folder, monkeypatch):
    from cyxnode.prepare.finetuning.lora import lora_job

    activate_with(monkeypatch, lambda x: _Doubled.apply(x) if x.isfinite().all() else x)
    training = {"validation": CHATS, "metrics": "perplexity", "patience": 1, "nodes": 1}
    assert prepare(lora_job("me/tiny", CHATS, FinetuneSpec(upload_base=True), training)[0]).order.fixed


def test_a_gated_model_stays_on_the_hub_for_a_buyer_with_access(hub, folder, monkeypatch):
    hub.gated["me/tiny"] = "granted"
    with pytest.raises(LocalError, match=r"model: me/tiny is gated .*hf auth login"):
        job_of("me/tiny")
    monkeypatch.setenv("HF_TOKEN", "granted")
    [file] = prepare(job_of("me/tiny")[0]).order.gated_files
    assert hub.sent_bytes < file.size / 10


@pytest.mark.parametrize("name", ["folder", "hub"])
def test_code_of_the_repository_is_never_run(hub, folder, tmp_path, monkeypatch, name):
    monkeypatch.setattr("builtins.input", lambda *_: "y")
    (folder / "own.py").write_text(f"open({str(tmp_path / 'ran')!r}, 'w').close()")
    model = folder if name == "folder" else "me/tiny"
    own = {"AutoConfig": "own.Config", "AutoModelForCausalLM": "own.Model"}
    configure(folder, auto_map=own, attn_implementation="me/kernel")
    assert job_of(model)[0].model.config._attn_implementation == "sdpa"
    shutil.rmtree(tmp_path / "cache", ignore_errors=True)
    configure(folder, model_type="own")
    with pytest.raises(LocalError, match="needs code from its repository"):
        job_of(model)
    assert not (tmp_path / "ran").exists()


@pytest.mark.parametrize(
    ("changes", "problem"),
    [
        ({"num_hidden_layers": 2}, "has no weight model.layers.1"),
        ({"quantization_config": {"quant_method": "gptq", "bits": 4}}, "is quantized"),
        ({"model_type": "vit"}, "not a causal language model"),
    ],
)
def test_models_that_cannot_be_fine_tuned_are_refused(folder, changes, problem):
    configure(folder, **changes)
    with pytest.raises(LocalError, match=problem):
        job_of(folder)


def test_validation_data_is_cut_like_the_training_data(folder):
    long = [{"prompt": "Hi", "completion": "x" * 50}, {"prompt": "Hi", "completion": "x" * 5}]
    with pytest.warns(UserWarning, match="no whole answer fits into 20 tokens"):
        job, _ = job_of(folder, validation=long, max_length=20)
    assert job.data.train.batch(0)["position_ids"].max() == 9
    assert job.data.held_out.batch(0)["position_ids"].max() < 19


def test_another_adapter_in_the_planned_folder_is_kept(tmp_path):
    from safetensors.torch import load_file, save

    plan = AdapterPlan({"r": 1}, str(tmp_path / "out")).encode()
    folders = []
    for job, value in (("one", 1.0), ("two", 2.0), ("one", 1.0)):
        folders.append(export_adapter(plan, job, tmp_path, save({"q.lora_A.default.weight": torch.tensor([value])})))
        assert load_file(folders[-1] / WEIGHTS) == {"q.lora_A.weight": value}
    assert folders == [tmp_path / "out", tmp_path / "out/two", tmp_path / "out"]


def test_a_missing_extra_is_named(tmp_path, monkeypatch):
    monkeypatch.setitem(sys.modules, "peft", None)
    for name in ("lora", "base_model"):
        monkeypatch.delitem(sys.modules, f"cyxnode.prepare.finetuning.{name}", raising=False)
    monkeypatch.delitem(sys.modules, "cyxnode.client.training.finetuning", raising=False)
    result = in_process(tmp_path, "finetune", "me/tiny", __file__, "--dry-run")
    assert result.stderr == f"error: finetune: needs peft (fix: {extra_command('finetune')})\n"


def test_a_dry_run_reports_omitted_data(folder, tmp_path):
    data = tmp_path / "chats.jsonl"
    data.write_bytes(conversations(4) + b"\n" + json.dumps({"prompt": "x" * 50, "completion": "y"}).encode())
    options = "--max-length 20 --epochs 2 --batch-size 2 --dropout 0.1 --target-modules q_proj,v_proj --dry-run --json"
    with pytest.warns(UserWarning, match=r"1 of 5 conversations \(line 5\): left out"):
        result = in_process(tmp_path, "finetune", str(folder), str(data), *options.split())
    assert json.loads(result.stdout)["steps"] == 4


@pytest.mark.parametrize(("options", "steps"), [([], 3), (["--batch-size", "4"], 2)])
@pytest.mark.long
def test_only_a_given_batch_size_counts_conversations(folder, tmp_path, options, steps):
    data = tmp_path / "chats.jsonl"
    data.write_bytes(conversations(10))
    result = in_process(tmp_path, "finetune", str(folder), str(data), "--epochs", "1", "--dry-run", "--json", *options)
    assert json.loads(result.stdout)["steps"] == steps


@pytest.mark.parametrize(
    ("options", "field"),
    [
        ("--rank 0", "rank"),
        ("--dropout 1", "dropout"),
        ("--alpha nan", "alpha"),
        ("--max-length 4096 --dry-run", "max_length"),
        ("--target-modules q_proj,v_prj --dry-run", "target_modules"),
        ("--target-modules norm --dry-run", "target_modules"),
        ("--revision v1 --dry-run", "revision"),
        ("--chat-template missing.jinja", "chat_template"),
        ("--output {folder}", "output"),
    ],
)
def test_bad_options_get_one_line_before_any_network_is_needed(folder, tmp_path, options, field):
    (tmp_path / "chats.jsonl").write_bytes(conversations(4))
    arguments = options.format(folder=folder).split()
    assert_one_line(in_process(tmp_path, "finetune", str(folder), str(tmp_path / "chats.jsonl"), *arguments), field, 2)


def test_a_missing_network_is_named_before_the_model_is_captured(folder, tmp_path, monkeypatch):
    monkeypatch.setattr("cyxnode.prepare.jobs.job.prepare", lambda job: pytest.fail("it was captured"))
    (data := tmp_path / "chats.jsonl").write_bytes(conversations(4))
    assert "no network is known" in in_process(tmp_path, "finetune", str(folder), str(data)).stderr
    with pytest.raises(LocalError, match="no network is known"):
        cyxnode.finetune(folder, data, client=cyxnode.Client(home=tmp_path))
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        port = closed.getsockname()[1]
        peer = f"/ip4/127.0.0.1/tcp/{port}/p2p/12D3KooWD3eckifWpRn9wQpMG9R9hX3sD158z7EqHWmweQAJU5SA"
        network = "--rpc", f"http://127.0.0.1:{port}", "--bootstrap", peer
        result = in_process(tmp_path, "finetune", str(folder), str(data), *network)
    assert result.returncode == 4 and f"{port} did not answer: Connection refused (fix: " in result.stderr


@pytest.mark.parametrize("on_hub", [True, False])
def test_an_end_token_that_the_base_model_never_learnt_is_named(hub, folder, on_hub):
    from safetensors.torch import load_file, save_file

    weights = load_file(folder / "model.safetensors")
    weights["lm_head.weight"][257:] = weights["lm_head.weight"][257] + 1e-5 * torch.randn(4, 32)
    save_file(weights, folder / "changed", {"format": "pt"})
    (folder / "changed").replace(folder / "model.safetensors")
    with pytest.raises(UserWarning, match=r"cannot tell <\|end\|>.* will not learn to stop"):
        prepare(job_of("me/tiny" if on_hub else folder)[0])


def test_a_dry_run_shows_one_example_with_the_trained_part_marked(folder, tmp_path):
    turns = [{"role": role, "content": text} for role, text in zip(("user", "assistant") * 2, "aéc\x1b", strict=True)]
    (data := tmp_path / "chats.jsonl").write_text("\n".join([json.dumps({"messages": turns})] * 4))
    result = in_process(tmp_path, "finetune", str(folder), str(data), "--epochs", "1", "--dry-run")
    assert "\n<|user|>a<|end|><|assistant|>[[é<|end|>]]<|user|>c<|end|><|assistant|>[[·<|end|>]]\n" in result.stdout


@pytest.mark.parametrize(("training", "name"), [({}, "tiny-finetune"), ({"run_name": "mine"}, "mine")])
def test_a_job_is_named_after_its_base_model(folder, training, name):
    from cyxnode.prepare.finetuning.lora import lora_job

    assert lora_job(folder, CHATS, FinetuneSpec(), training)[1]["run_name"] == name


def test_a_hub_error_does_not_let_an_added_key_upload_a_gated_model(hub, tmp_path, monkeypatch):
    from cyxnode.gateway.capture.child import ModelService
    from cyxnode.gateway.capture.messages import CaptureTask
    from cyxnode.prepare.finetuning import base_model

    def during_outage(*arguments, from_hub=base_model.from_hub, **options):
        with monkeypatch.context() as patch:
            patch.setattr(hub, "status", 503)
            patch.setattr("time.sleep", lambda _: None)
            return from_hub(*arguments, **options)

    monkeypatch.setattr(base_model, "from_hub", during_outage)
    monkeypatch.setenv("HF_TOKEN", "granted")
    hub.gated["me/tiny"] = "granted"
    (tmp_path / "chats.jsonl").write_bytes(conversations(4))
    spec = FinetuneSpec(model="me/tiny", data=str(tmp_path / "chats.jsonl"))
    with pytest.raises(LocalError, match="only the owner's key may use gated"):
        ModelService().capture(CaptureTask(spec, is_owner=False))
    assert hub.sent_bytes == 0
