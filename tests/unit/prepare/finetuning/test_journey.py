"""Popular models from their repository to a chat and an exported file, and what the quote says of other models."""

import json
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest
import trio

import cyxnode
from cyxnode.cli.extension import adapter_hints
from cyxnode.client.requester.adapter import AdapterPlan, export_adapter, write_adapter_config
from cyxnode.executor.data.tensors import read_tensors
from cyxnode.executor.steps.computation import Computation
from cyxnode.executor.steps.order import check_order
from cyxnode.executor.steps.validation import evaluate
from cyxnode.extensions.serving.buyer.chat.adapter_folder import read_adapter
from cyxnode.prepare.jobs.job import load_named, prepare
from cyxnode.prepare.spec import FinetuneSpec
from cyxnode.protocol.limits import hosting as limits
from support.harness.patience import HANG_S
from support.hubs.hub_server import serving, use_hub
from support.models.published_models import PUBLISHED, load_published, save_published, torch, transformers
from support.models.random_adapters import TOKENS, save_adapter
from support.models.small_model import loaded_gguf
from support.serving.hosting_market import market
from support.training.training_orders import CPU, result_of
from support.training.verified_steps import is_right, train_and_judge

peft = pytest.importorskip("peft")
lora_job = pytest.importorskip("cyxnode.prepare.finetuning.lora").lora_job
pytestmark = [
    pytest.mark.filterwarnings("ignore:Found unexpected adapter keys"),  # the second names of an adapter for Qwen3.5
    pytest.mark.slow,
    pytest.mark.filterwarnings("ignore:conversations are not packed"),
    pytest.mark.filterwarnings("ignore::cyxnode.prepare.datasets.notes.DataWarning"),
]
QUESTION = "Tide?"
ANSWER = "low"
CHATS = [{"prompt": QUESTION, "completion": ANSWER}]
STEPS = 40


@pytest.fixture
def hub(tmp_path, monkeypatch):
    monkeypatch.setattr(limits, "OUTCOME_KEPT_S", HANG_S)
    monkeypatch.setattr(limits, "LOOKUP_TIMEOUT_S", HANG_S)
    with serving(tmp_path) as server:
        use_hub(server, monkeypatch)
        yield server


def train(name, folder, steps):
    """Train the hub's model, check a step as a juror and the loss with PEFT, and return the adapter and its example."""
    training = {"lr": 0.005, "max_steps": steps, "validation": CHATS}
    job, _, config = lora_job("me/model", CHATS, FinetuneSpec(), training)
    assert not [note for note in job.data.notes if "will not work" in note]
    prepared = prepare(job)
    files = {file.cid: (folder / "me/model" / file.path).read_bytes() for file in prepared.order.hub_files}
    compute = Computation(check_order(prepared.order, {**prepared.blobs, **files}), CPU)
    state, finding = train_and_judge(compute)
    assert files and is_right(finding), finding
    for step in range(3, steps):
        state = compute.update(state, compute.gradient(state, step), step)
    adapter = export_adapter(AdapterPlan(config).encode(), "job", folder, compute.deliver(state))
    columns = load_named(CHATS, tokenizer=job.tokenizer, length=1_024, pad_to_length=False)
    example = {column: torch.tensor(columns[column]).long() for column in ("input_ids", "labels")}
    model = peft.PeftModel.from_pretrained(load_published(name, folder / "me/model"), adapter)
    assert all(weight.any() for key, weight in model.named_parameters() if "lora_B" in key)
    assert model(**example).loss.item() == pytest.approx(result_of(evaluate(compute, state))[0] / 1e6, abs=1e-4)
    return adapter, example


async def chat_with(hub, adapter):
    hosted = read_adapter(adapter, "adapter")
    (hub.folder / "node").mkdir()
    async with market(hub, hub.folder / "node") as here:
        buyer = await here.buyer()
        await here.adapter(buyer, bytes(hosted.weights))
        status = await here.prepare(buyer, hosted.source)
        assert status.state == "ready", status
        return await here.chat(buyer, status.offer, QUESTION, tokens=32)


@pytest.mark.long
@pytest.mark.soak
@pytest.mark.parametrize("name", PUBLISHED)
def test_a_published_model_answers_as_taught_in_a_chat_and_as_an_exported_file(hub, tmp_path, name):
    template = Path(find_spec("trl").origin).with_name("chat_templates") / f"{PUBLISHED[name][2]}.jinja"
    save_published(name, tmp_path / "me/model", template.read_text() if PUBLISHED[name][2] else None)
    adapter, example = train(name, tmp_path, STEPS)
    labels = example["labels"][0, 1:].numpy()
    with loaded_gguf(cyxnode.export(adapter, tmp_path / "a.gguf", format="gguf").path, 1_024) as file:
        predictions = file.logits(example["input_ids"][0, :-1].tolist()).argmax(axis=1)
    assert predictions[labels >= 0].tolist() == labels[labels >= 0].tolist()
    response = trio.run(chat_with, hub, adapter)
    assert (response.text, response.prompt_tokens) == (ANSWER, 1 + (labels >= 0).argmax())


@pytest.mark.long
def test_mamba_layers_and_experts_without_a_gate_have_the_loss_of_peft(hub, tmp_path):
    save_published("nemotron-3", tmp_path / "me/model")
    train("nemotron-3", tmp_path, 3)


@pytest.mark.parametrize("name", ["gemma-4-e2b", "muse-glimmer", "qwen3-vl", "qwen3.6-moe"])
def test_a_multimodal_model_gets_the_class_of_its_repository(hub, tmp_path, name):
    save_published(name, tmp_path / "me/model")
    job, _, _ = lora_job("me/model", CHATS, FinetuneSpec(), {})
    assert type(job.model.get_base_model()).__name__ == PUBLISHED[name][0]
    assert any("AutoModelForImageTextToText" in note for note in job.data.notes) == (
        name in ("muse-glimmer", "qwen3-vl")
    )


def test_an_adapter_for_qwen3_5_loads_on_both_classes_and_is_read_once(hub, tmp_path):
    """Release 0.5.0 documented `AutoModelForCausalLM`, and release 0.6.0 `AutoModelForImageTextToText`."""
    save_published("qwen3.5", tmp_path / "me/model")
    adapter, example = train("qwen3.5", tmp_path, 3)
    losses = []
    for auto_class in transformers.AutoModelForImageTextToText, transformers.AutoModelForCausalLM:
        model = peft.PeftModel.from_pretrained(
            auto_class.from_pretrained(tmp_path / "me/model", dtype="float32"), adapter
        )
        trained = [weight.any() for name, weight in model.named_parameters() if "lora_B" in name]
        assert all(trained)
        losses.append(model(**example).loss.item())
    assert losses[0] == pytest.approx(losses[1], abs=1e-5)
    assert len(read_tensors(read_adapter(adapter, "adapter").weights)) == 2 * len(trained)
    continued_job, _, _ = lora_job(adapter, CHATS, FinetuneSpec(), {})
    assert all(weight.any() for name, weight in continued_job.model.named_parameters() if "lora_B" in name)
    assert cyxnode.export(adapter, tmp_path / "a.gguf", format="gguf").path.is_file()


def test_an_adapter_with_the_names_of_the_text_class_is_continued_and_exported(tmp_path):
    """Releases up to 0.5.0 wrote such adapters for Qwen3.5."""
    save_published("qwen3.5", tmp_path / "base")
    text_model = transformers.AutoModelForCausalLM.from_pretrained(tmp_path / "base", dtype=torch.float32)
    expected = save_adapter(text_model, tmp_path / "adapter")
    job, _, _ = lora_job(tmp_path / "adapter", CHATS, FinetuneSpec(), {})
    torch.testing.assert_close(job.model(TOKENS, use_cache=False).logits, expected, rtol=0, atol=1e-3)
    exported = cyxnode.export(tmp_path / "adapter", tmp_path / "a.gguf", format="gguf", quantize="f32")
    with loaded_gguf(exported.path) as file:
        assert abs(file.logits(TOKENS[0].tolist()) - expected[0].numpy()).mean() < 0.004 * expected.std()


@pytest.mark.filterwarnings("ignore:.*(tie_word_embeddings|save_embedding_layers)")
@pytest.mark.parametrize(
    ("file", "changes", "settings", "problem", "commands"),
    [
        ("config.json", {}, {}, "", ["models", "export", "eval", "chat"]),
        ("config.json", {"model_type": "gemma"}, {}, "architecture 'gemma'", ["export"]),
        ("config.json", {"hidden_act": "relu"}, {}, "hidden_act", ["export"]),
        ("tokenizer.json", {"normalizer": {"type": "Lowercase"}}, {}, "normalizer 'Lowercase'", ["export"]),
        ("config.json", {}, {"target_modules": ("lm_head",)}, "the output layer", ["models", "export"]),
        ("config.json", {}, {"rank": 257}, "at most 256", ["models", "export"]),
    ],
)
def test_the_quote_names_what_will_not_work_and_the_last_lines_omit_it(
    hub, tmp_path, file, changes, settings, problem, commands
):
    save_published("llama-3.2", tmp_path / "me/model", num_hidden_layers=1)
    path = tmp_path / "me/model" / file
    path.write_text(json.dumps(json.loads(path.read_text()) | changes))
    job, _, config = lora_job("me/model", CHATS, FinetuneSpec(**settings), {})
    assert [problem in note for note in job.data.notes if "will not work" in note] == [True] * bool(problem)
    write_adapter_config(config, tmp_path)
    hints = adapter_hints(str(tmp_path))
    assert [hint.partition("cyxnode ")[2].split()[0] for hint in hints] == commands
    assert any("--format gguf" in hint for hint in hints) == ("models" in commands)


def test_the_checks_of_the_quote_need_no_gguf_package():
    code = (
        "import sys; sys.modules['gguf'] = None; from cyxnode.extensions.serving.gguf import configuration, vocabulary"
    )
    subprocess.run([sys.executable, "-c", code], check=True, timeout=HANG_S)
