"""Searches, logs in and pushes with the real `huggingface_hub` client."""

import json

import numpy as np
import pytest

import cyxnode
from cyxnode.client.requester.adapter import write_adapter_weights
from cyxnode.executor.data.tensors import write_tensors
from cyxnode.prepare.hub_account import RESULTS_MAX, remove_token, save_token, search_models
from cyxnode.prepare.readers.prompting import PROMPTING_FILE
from cyxnode.prepare.spec import FinetuneSpec
from support.hubs.hub_accounts import TOKEN, add_accounts
from support.hubs.hub_server import serving
from support.processes.commands import assert_one_line, in_process

# The client uses a deprecated argument of its HTTP library for LFS uploads.
pytestmark = pytest.mark.filterwarnings("ignore:Use .content=:DeprecationWarning")


def listed(name, task, model_type, **fields):
    return {"id": name, "pipeline_tag": task, "tags": ["safetensors", model_type], **fields}


CATALOGUE = [
    listed(
        "me/Llama-3", "text-generation", "llama", gated="manual", safetensors={"parameters": {}, "total": 8 * 10**9}
    ),
    listed("me/other", "text-generation", "falcon"),
    listed("org/Qwen3", "text-generation", "qwen3", downloads=3),
    listed("org/Qwen3.5", "image-text-to-text", "qwen3_5", downloads=4),
    listed("org/Gemma-4", "any-to-any", "gemma4", downloads=2),
    listed("org/Ministral-3", None, "mistral3", downloads=1),
    listed("org/Whisper", None, "whisper", downloads=5),
    listed("org/Qwen3-GGUF", "text-generation", "qwen3", tags=["gguf"], downloads=5),
    *(listed(f"org/Embedding-{size}", "feature-extraction", "qwen3", downloads=9) for size in range(20)),
    *(listed(f"many/Llama-{size}B", "text-generation", "llama") for size in range(40, 60, 2)),
]


@pytest.fixture
def hub(tmp_path, monkeypatch):
    constants = pytest.importorskip("huggingface_hub.constants")
    with serving(tmp_path / "hub") as server:
        add_accounts(server, CATALOGUE)
        monkeypatch.setattr(constants, "ENDPOINT", server.url)
        monkeypatch.setattr(constants, "HF_TOKEN_PATH", str(tmp_path / "token"))
        monkeypatch.setattr(constants, "HF_HUB_DISABLE_XET", True)
        monkeypatch.setattr(constants, "HF_HUB_OFFLINE", False)
        monkeypatch.setattr(constants, "HF_HUB_DISABLE_IMPLICIT_TOKEN", False)
        for variable in ("HF_TOKEN", "HUGGING_FACE_HUB_TOKEN"):
            monkeypatch.delenv(variable, raising=False)
        monkeypatch.setenv("CYXNODE_HOME", str(tmp_path))
        yield server


@pytest.fixture
def adapter(tmp_path):
    folder = tmp_path / "adapter"
    for job, results in enumerate((folder, tmp_path / "requester" / "results")):
        results.mkdir(parents=True)
        weights = write_tensors({"q.lora_A.default.weight": np.full((2, 2), job, np.float32)})
        (results / f"{job}.safetensors").write_bytes(weights)
        (results / f"{job}.receipt.json").write_text("{}")
    documents = {
        "adapter_config.json": {"r": 2, "base_model_name_or_path": "/secret/base"},
        "tokenizer_config.json": {"name_or_path": "/secret/base"},
        PROMPTING_FILE: {"tools": [{"name": "secret"}], "template_arguments": {"persona": "secret"}},
        "trained_prompts.json": {"keys": "secret"},
        "origin.json": {"run": "secret"},
        "train.json": {"text": "secret"},
    }
    for name, document in documents.items():
        (folder / name).write_text(json.dumps(document))
    write_adapter_weights(weights, folder)
    return folder


def test_a_push_is_private_and_has_its_own_receipt_but_no_paths_or_data(hub, adapter):
    with pytest.raises(cyxnode.LocalError, match="token: is missing"):
        cyxnode.push_to_hub(adapter, "sailor")
    save_token(TOKEN)
    assert cyxnode.push_to_hub(adapter, "sailor") == f"{hub.url}/me/sailor"
    files = {path.name: path.read_bytes() for path in (hub.folder / "me/sailor").iterdir()}
    assert "me/sailor" in hub.private and b"secret" not in b"".join(files.values())
    assert [name for name in files if "receipt" in name] == ["1.receipt.json"]
    assert files["adapter_model.safetensors"] == (adapter / "adapter_model.safetensors").read_bytes()


def test_a_public_repository_is_written_only_on_request(hub, adapter, tmp_path):
    save_token(TOKEN)
    (hub.folder / "me/open").mkdir(parents=True)
    command = (tmp_path, "export", str(adapter), "--push", "me/open")
    assert_one_line(in_process(*command), "repository", 2)
    assert_one_line(in_process(*command, "--format", "gguf"), "push", 2)
    assert not any((hub.folder / "me/open").iterdir())
    assert in_process(*command, "--public", "--base", "me/tiny").returncode == 0
    assert 'base_model: "me/tiny"' in (hub.folder / "me/open/README.md").read_text()


@pytest.mark.parametrize("content", ['{"r": ', "[]"])
def test_a_damaged_configuration_is_named(hub, adapter, content):
    (adapter / "adapter_config.json").write_text(content)
    with pytest.raises(cyxnode.LocalError, match=r"adapter_config\.json is invalid"):
        cyxnode.push_to_hub(adapter, "me/tuned")


def test_a_wrong_token_is_neither_stored_nor_quoted(hub, tmp_path):
    assert save_token(TOKEN) == "me"
    for token in ("hf_wrong", "hf_wrong\nline"):
        with pytest.raises(cyxnode.LocalError) as failure:
            save_token(token)
        assert failure.value.field == "token" and "wrong" not in str(failure.value)
    assert (tmp_path / "token").read_text() == TOKEN
    assert (tmp_path / "token").stat().st_mode & 0o777 == 0o600


def test_a_token_can_be_removed(hub, tmp_path):
    save_token(TOKEN)
    assert [remove_token(), remove_token()] == [True, False]
    assert not (tmp_path / "token").exists()


def test_a_search_estimates_memory_and_sends_no_path(hub, tmp_path):
    assert search_models(str(tmp_path)) == hub.requests == []
    (model,) = search_models("llama 3")
    assert model.is_gated and model.quantized_memory_mb < 12_000 < 16_000 < model.memory_mb < 24_000
    assert search_models("other")[0].memory_mb == 0


def test_a_search_finds_language_models_of_every_task(hub):
    found = [model.id for model in search_models("org")]
    assert found == ["org/Qwen3.5", "org/Qwen3", "org/Gemma-4", "org/Ministral-3"]
    assert len(search_models("many")) == RESULTS_MAX


def test_a_refusal_has_the_hubs_explanation(hub, adapter):
    save_token(TOKEN)
    with pytest.raises(cyxnode.LocalError, match=r'^repository: .*under the namespace "org" \(fix: .*write access'):
        cyxnode.push_to_hub(adapter, "org/sailor")
    with pytest.raises(cyxnode.LocalError, match=r"^token: .*Invalid username or password"):
        save_token("hf_wrong")
    hub.refusal = (429, "Too many requests")
    with pytest.raises(cyxnode.LocalError, match=r"rate limit is reached: Too many requests .*in five minutes"):
        save_token(TOKEN)
    hub.refusal = (400, "The search is too broad")
    with pytest.raises(cyxnode.LocalError, match="status 400: The search is too broad"):
        search_models("llama")


def test_a_model_may_be_given_by_its_address():
    for suffix in ("", "/", "?library=peft", "/blob/main/config.json"):
        assert FinetuneSpec(model=f"https://huggingface.co/me/tiny{suffix}") == FinetuneSpec(model="me/tiny")
    assert FinetuneSpec(model="hf.co/me/tiny/tree/v2") == FinetuneSpec(model="me/tiny", revision="v2")


def test_the_card_of_a_multimodal_adapter_loads_the_repositorys_own_class(hub, adapter):
    save_token(TOKEN)
    weights = write_tensors({"model.language_model.q.lora_A.default.weight": np.ones((2, 2), np.float32)})
    (adapter / "0.safetensors").write_bytes(weights)
    write_adapter_weights(weights, adapter)
    cyxnode.push_to_hub(adapter, "sailor", base="me/towers")
    assert (
        'AutoModelForImageTextToText.from_pretrained("me/towers")' in (hub.folder / "me/sailor/README.md").read_text()
    )
