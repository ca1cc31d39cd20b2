"""`from_hub` against `from_pretrained`, tensor for tensor, and adapters against PEFT's own loading."""

import json

import pytest
import torch
from safetensors.torch import load_file, save_file

import cyxnode
from cyxnode.client.requester.result import Result
from cyxnode.client.training.run import Run
from cyxnode.executor.data.tensors import write_tensors
from cyxnode.prepare.capture.placeholders import Placeholder, read_values
from cyxnode.prepare.jobs.gpus import summing_over_gpus
from cyxnode.prepare.jobs.job import prepare
from cyxnode.protocol.errors import LocalError
from cyxnode.scheduler.buyer.log.phases import Outcome
from support.hubs.hub_server import COMMIT, serving, use_hub
from support.training.data_jobs import job_from_settings

peft = pytest.importorskip("peft")
transformers = pytest.importorskip("transformers")
from support.models.model_families import FAMILIES, TEXT  # noqa: E402

SMALL = TEXT | {"num_hidden_layers": 1}
ENCODER = {key: SMALL[key] for key in SMALL.keys() - {"head_dim", "num_key_value_heads"}}
TOKENS = torch.arange(12).reshape(2, 6)


@pytest.fixture
def hub(tmp_path, monkeypatch):
    with serving(tmp_path) as server:
        use_hub(server, monkeypatch)
        yield server


def publish(hub, kind="LlamaForCausalLM", settings=SMALL, stored=torch.float32, drop="", folder="", **config):
    """`config` is written over the saved configuration, and the tensor `drop` is removed."""
    architecture = getattr(transformers, kind)
    path = hub.folder / "me/model" / folder
    torch.manual_seed(0)
    architecture(architecture.config_class(**settings)).to(stored).save_pretrained(path)
    tensors = load_file(path / "model.safetensors")
    changed = {name: one + torch.rand_like(one) if one.is_floating_point() else one for name, one in tensors.items()}
    changed.pop(drop, None)
    save_file(changed, path / "model.safetensors", {"format": "pt"})
    (path / "config.json").write_text(json.dumps(json.loads((path / "config.json").read_text()) | config))
    return path


def tensors_of(model):
    named_tensors = (*model.named_parameters(remove_duplicate=False), *model.named_buffers(remove_duplicate=False))
    return {
        name: read_values(one.source).to(one.dtype) if isinstance(one, Placeholder) else one
        for name, one in named_tensors
    }


def assert_alike(kind="AutoModelForCausalLM", **arguments):
    architecture = getattr(transformers, kind)
    found = cyxnode.from_hub("me/model", architecture, **arguments)
    arguments.pop("load", None)
    reference = architecture.from_pretrained("me/model", **arguments)
    assert type(found) is type(reference)
    torch.testing.assert_close(tensors_of(found), tensors_of(reference), rtol=0, atol=0)
    return found, reference


@pytest.mark.slow
@pytest.mark.parametrize(
    ("saved", "arguments"),
    [
        ({"tie_word_embeddings": True}, {}),
        ({"tie_word_embeddings": True}, {"load": "lm_head.*"}),
        ({"tie_word_embeddings": True, "drop": "lm_head.weight"}, {"load": "lm_head.*"}),
        ({"tie_word_embeddings": True, "drop": "model.embed_tokens.weight"}, {}),
        ({}, {"tie_word_embeddings": True}),
        ({"dtype": "bfloat16"}, {}),
        ({"dtype": "float32", "stored": torch.bfloat16}, {}),
        ({"dtype": None, "stored": torch.bfloat16}, {}),
        ({}, {"torch_dtype": torch.bfloat16}),
    ],
    ids=str,
)
def test_a_checkpoint_is_read_as_by_from_pretrained(hub, saved, arguments):
    publish(hub, **saved)
    found, reference = assert_alike(**arguments)
    if "load" in arguments:
        assert len(list(found.parameters())) == len(list(reference.parameters()))


def test_the_weights_are_those_of_the_file_that_from_pretrained_takes(hub):
    publish(hub, folder="other", stored=torch.bfloat16)
    publish(hub)
    assert_alike(subfolder="other")
    publish(hub, transformers_weights="other/model.safetensors")
    path = hub.folder / "cache/models--me--model/snapshots" / COMMIT / "config.json"
    path.unlink(missing_ok=True)
    assert_alike()


def test_weights_in_a_folder_get_the_nearest_configuration(hub):
    publish(hub, folder="run/checkpoint-5", settings=SMALL | {"num_hidden_layers": 3})
    (publish(hub, folder="weights") / "config.json").unlink()
    publish(hub)
    for folder, layers in ("run/checkpoint-5", 3), ("weights", 1):
        model = cyxnode.from_hub("me/model", transformers.AutoModelForCausalLM, weights=f"{folder}/model.safetensors")
        assert len(model.model.layers) == layers


def test_stored_tensors_that_are_not_loaded_are_named(hub):
    from cyxnode.prepare.finetuning.base_model import BaseModel

    path = publish(hub, settings=SMALL | {"num_hidden_layers": 2}, num_hidden_layers=1)
    warning = r"not loaded, because LlamaForCausalLM has no place for them: model\.layers\.1\..* and 6 more"
    with pytest.warns(UserWarning, match=warning):
        cyxnode.from_hub("me/model", transformers.AutoModelForCausalLM)
    with pytest.warns(UserWarning, match=warning):
        BaseModel(str(path)).stored()


def test_a_new_head_is_initialised_by_the_models_own_rule(hub):
    publish(hub, initializer_range=1e-4)
    with pytest.warns(UserWarning, match="newly initialised"), pytest.warns(UserWarning, match="not loaded.*lm_head"):
        head = cyxnode.from_hub("me/model", transformers.AutoModelForSequenceClassification, num_labels=30).score
    assert head.weight.shape[0] == 30 and 0.8e-4 < head.weight.std() < 1.2e-4


def test_what_from_pretrained_would_change_is_refused(hub):
    path = publish(hub)
    with pytest.raises(LocalError, match="quantization_config: is not supported"):
        cyxnode.from_hub("me/model", transformers.AutoModel, quantization_config={"load_in_8bit": True})
    (path / "adapter_config.json").write_text("{}")
    with pytest.raises(LocalError, match="would add that adapter"):
        cyxnode.from_hub("me/model", transformers.AutoModel)
    publish(hub, folder="int8", quantization_config={"quant_method": "bitsandbytes", "load_in_8bit": True})
    with pytest.raises(LocalError, match="is quantized"):
        cyxnode.from_hub("me/model", transformers.AutoModel, subfolder="int8")


VISION = {"hidden_size": 16, "intermediate_size": 16, "num_hidden_layers": 1, "num_attention_heads": 2}
OTHERS = {
    "BertForMaskedLM": ENCODER,
    "GPT2LMHeadModel": {"vocab_size": 64, "n_embd": 16, "n_layer": 1, "n_head": 2},
    "GPTNeoXForCausalLM": ENCODER,
    "GptOssForCausalLM": SMALL | {"num_local_experts": 2, "num_experts_per_tok": 1},
    "MixtralForCausalLM": SMALL | {"num_local_experts": 2},
    "Glm4MoeForCausalLM": SMALL | {"n_routed_experts": 4, "moe_intermediate_size": 8, "first_k_dense_replace": 0},
    "T5ForConditionalGeneration": {"vocab_size": 64, "d_model": 16, "d_ff": 16, "num_layers": 1, "num_heads": 2},
    "ViTForImageClassification": VISION | {"image_size": 16},
    "ResNetForImageClassification": {"embedding_size": 4, "hidden_sizes": [4], "depths": [1]},
}


@pytest.mark.long
@pytest.mark.soak
@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16])
@pytest.mark.parametrize(("kind", "settings"), [*OTHERS.items(), *(one[:2] for one in FAMILIES.values())])
def test_a_family_is_read_as_by_from_pretrained(hub, kind, settings, dtype):
    publish(hub, kind, settings)
    assert_alike(kind, dtype=dtype)


def prepared(model, **columns):
    data = {"input_ids": TOKENS, "labels": TOKENS} | columns
    return prepare(job_from_settings({"model": model, "data": data, "validation": 0}))


@pytest.mark.slow
def test_an_adapter_of_hub_embeddings_is_saved_as_the_warning_says_and_names_the_commit(hub, tmp_path):
    publish(hub)
    base = cyxnode.from_hub("me/model", transformers.AutoModelForCausalLM)
    model = peft.get_peft_model(base, peft.LoraConfig(target_modules=["lm_head"], task_type="CAUSAL_LM"))
    with pytest.warns(UserWarning, match="save_embedding_layers=False"):
        names = prepared(model).captured.parameters
    weights = {name: one.detach().numpy() + 1 for name, one in names.items() if one.requires_grad}
    run = Run(model, Result("job", Outcome.COMPLETED, "", 0, write_tensors(weights), (), None), [])
    run.load_into(model).save_pretrained(tmp_path / "adapter", save_embedding_layers=False)
    loaded = peft.PeftModel.from_pretrained(
        transformers.LlamaForCausalLM.from_pretrained("me/model"), tmp_path / "adapter"
    )
    assert loaded.peft_config["default"].revision == COMMIT
    assert all(torch.equal(loaded.get_parameter(name), torch.tensor(one)) for name, one in weights.items())


@pytest.mark.slow
@pytest.mark.parametrize("saved", [[], ["pooler"]])
def test_random_frozen_weights_that_peft_would_lose_are_named(hub, saved, recwarn):
    publish(hub, "BertForMaskedLM", ENCODER)
    base = transformers.AutoModelForSequenceClassification.from_pretrained("me/model")
    model = peft.get_peft_model(base, peft.LoraConfig(task_type="SEQ_CLS", modules_to_save=saved))
    notes = prepared(model, labels=torch.arange(2)).notes
    assert any("has no base_model.model.bert.pooler.dense" in str(one.message) for one in recwarn) == (not saved)
    assert len(recwarn) == (not saved) and any("eval mode is kept for" in note for note in notes)


def test_statistics_that_peft_would_lose_are_named():
    base = torch.nn.Sequential(torch.nn.Linear(6, 4), torch.nn.BatchNorm1d(4))
    model = peft.get_peft_model(base, peft.LoraConfig(target_modules=["0"]))
    with pytest.warns(UserWarning, match=r"changes .*running_mean.* which PEFT does not save"):
        prepare(job_from_settings({"model": model, "data": (TOKENS.float(), torch.arange(2)), "validation": 0}))


@pytest.mark.slow
@pytest.mark.parametrize("reduction", ["sum", "mean"])
def test_a_sum_over_the_examples_is_recognized_without_the_weights(hub, reduction):
    publish(hub)
    base = cyxnode.from_hub("me/model", transformers.AutoModelForCausalLM)
    model = peft.get_peft_model(base, peft.LoraConfig(task_type="CAUSAL_LM"))

    def step(module, batch):
        logits = module(batch["input_ids"]).logits
        return torch.nn.functional.cross_entropy(logits.mT, batch["input_ids"], reduction=reduction)

    job = job_from_settings({"model": model, "data": {"input_ids": TOKENS}, "loss": step, "gpus": 2})
    assert (summing_over_gpus(job, step, {"input_ids": TOKENS}) is step) == (reduction == "mean")
