"""A substitute that changes a model's results is found without that model's weights."""

from __future__ import annotations

import pytest
import torch
from peft import LoraConfig, get_peft_model
from transformers import AutoConfig, AutoModelForCausalLM
from transformers.models.llama.modeling_llama import LlamaAttention

from cyxnode.prepare.capture.reduced_model import reduced_copy
from cyxnode.prepare.capture.substitute_checks import can_omit_layers
from cyxnode.prepare.finetuning.loss import Packing, with_chunked_loss
from cyxnode.prepare.finetuning.objectives import SFT
from cyxnode.prepare.jobs.hub_model import shapes_only
from cyxnode.prepare.jobs.job import Job, prepare
from cyxnode.prepare.spec import FinetuneSpec
from cyxnode.protocol.errors import LocalError
from support.models.tiny_families import tiny_config


def without_weights(config):
    torch.manual_seed(0)
    model = shapes_only(lambda: AutoModelForCausalLM.from_config(config))
    return get_peft_model(model, LoraConfig(r=2, target_modules=["q_proj"]))


def test_the_copy_of_a_7b_model_is_small_has_all_layers_and_draws_no_random_number() -> None:
    model = without_weights(AutoConfig.for_model("llama"))
    random_state = torch.get_rng_state()
    copy = reduced_copy(model)
    assert (len(copy.model.layers), model.config.hidden_size) == (32, 4096)
    assert copy.num_parameters() < 3_000_000
    assert torch.equal(torch.get_rng_state(), random_state)


def test_a_setting_that_a_fused_layer_ignores_is_refused() -> None:
    model = without_weights(tiny_config("qwen3_5_text", hidden_act="relu"))
    tokens = torch.ones(8, 8, dtype=torch.int64)
    with pytest.raises(LocalError, match="other results with cyxnode's fused layers"):
        prepare(Job(model=model, data={"input_ids": tokens, "labels": tokens}, batch_size=2, validation=0))


def test_packed_attention_that_loses_the_sliding_window_is_refused(monkeypatch) -> None:
    from cyxnode.prepare.finetuning.loss import fused_packed_attention as attend

    loss = type(SFT.loss(FinetuneSpec()))(packing=Packing({8: (1, 8)}))
    job = Job(model=without_weights(tiny_config("mistral", sliding_window=4096)), data=None, loss=loss)
    with_chunked_loss(job)
    monkeypatch.setattr(
        "cyxnode.prepare.finetuning.loss.fused_packed_attention",
        lambda *args, **options: attend(*args, **options | {"window": 64}),
    )
    with pytest.raises(LocalError, match="other results with cyxnode's packed attention"):
        with_chunked_loss(job)


def test_no_layer_is_omitted_if_one_in_the_middle_computes_something_else(monkeypatch) -> None:
    model = without_weights(tiny_config("llama", num_hidden_layers=8))
    assert can_omit_layers(model)
    attend = LlamaAttention.forward

    def forward(layer, *args, **options):
        return attend(layer, *args, **options)[0] * (layer.layer_idx != 4), None

    forward.__module__ = attend.__module__
    monkeypatch.setattr(LlamaAttention, "forward", forward)
    assert not can_omit_layers(model)


def test_no_layer_is_omitted_without_a_copy_to_compare(monkeypatch) -> None:
    monkeypatch.setattr("cyxnode.prepare.capture.reduced_model._WEIGHTS_MAX", 0)
    assert not can_omit_layers(without_weights(tiny_config("llama", num_hidden_layers=8)))
