"""A capture from a few layers must equal the full one, byte for byte, or fall back to it."""

import pytest
import torch

pytest.importorskip("peft")

from cyxnode.executor.families import FAMILIES
from cyxnode.prepare.capture.capture import capture
from cyxnode.prepare.capture.equal_layers import capture_with_few_layers
from cyxnode.prepare.capture.fused_layers import fuse_layers
from cyxnode.prepare.capture.head import Head
from cyxnode.prepare.finetuning.loss import Packing
from cyxnode.prepare.finetuning.objectives.dpo import PreferenceLoss
from cyxnode.prepare.finetuning.objectives.sft import CausalLoss
from cyxnode.prepare.finetuning.reference import add_reference
from cyxnode.prepare.jobs.capturing import capture_training
from cyxnode.prepare.jobs.recipe import Recipe
from support.models.tiny_families import TEXT, tiny_adapted, tiny_config

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:.*(tie_word_embeddings|fan_in_fan_out)")]
TOKENS = torch.arange(3, 19)[None]
BATCH = {"input_ids": TOKENS, "labels": TOKENS.clone(), "position_ids": torch.arange(16)[None] % 8}
FUSED = {"packing": Packing({8: (2, 8)}), "head": Head(classes=96, scale=None, softcap=None, calls_loss_function=True)}
SFT = CausalLoss(**FUSED)
MAIN_FAMILIES = ("llama", "gemma3_text")


def deep_model(family="llama", layers=6, targets=None, **changes):
    patterns = {name: (value * layers)[:layers] for name, value in TEXT[family].items() if isinstance(value, list)}
    alike = {"output_router_logits": False, "scale_attn_by_inverse_layer_idx": False}
    model = tiny_adapted(tiny_config(family, num_hidden_layers=layers, **patterns | alike | changes), targets)
    fuse_layers(model)
    return model


def layers_of(model):
    return next(module for module in model.modules() if isinstance(module, torch.nn.ModuleList))


def captured_depths(model, loss=SFT, batch=BATCH, **options):
    """The number of layers in each capture that was needed. The result is compared with a full capture."""
    depths = []

    def capture_once():
        depths.append(len(layers_of(model)))
        return capture(model, loss, batch, **options)

    result = capture_with_few_layers(model, capture_once)
    if depths[-1] < len(layers_of(model)):
        expected = capture(model, loss, batch, **options)
        assert result.document == expected.document
        torch.testing.assert_close(result.tensors, expected.tensors, rtol=0, atol=0)
        assert result.parameters == expected.parameters
    return depths


@pytest.mark.parametrize(
    "family",
    [
        pytest.param(family, marks=[] if family in MAIN_FAMILIES else [pytest.mark.long, pytest.mark.soak])
        for family in sorted(row.model_type for row in FAMILIES if row.repeats_layers)
    ],
)
def test_a_few_layers_give_the_graph_of_all(family):
    layers, traced = (9, 7) if "layer_types" in TEXT[family] else (6, 4)
    assert captured_depths(deep_model(family, layers), precision="bf16") == [traced]


def test_two_passes_and_several_batch_shapes_are_repeated():
    model = deep_model(layers=5, targets=["q_proj"])
    add_reference(model)
    batch = BATCH | {"sequence_ids": 1 + torch.arange(16)[None] // 8}
    shorter = {name: column[:, :12] for name, column in batch.items()}
    assert captured_depths(model, PreferenceLoss(**FUSED, beta=0.1, sequences=2), batch, other_shapes=[shorter]) == [4]


@pytest.mark.parametrize("difference", ["index", "collected"])
def test_layers_that_only_look_equal_are_captured_in_full(difference):
    def loss(module, batch):
        hidden = [batch["x"]]
        for layer in layers_of(module):
            is_late = difference == "index" and layer.self_attn.layer_idx > 3
            hidden.append(layer.self_attn.q_proj(hidden[-1]) * (2 if is_late else 1))
        return (torch.stack(hidden) if difference == "collected" else hidden[-1]).mean()

    assert captured_depths(deep_model(), loss, {"x": torch.ones(2, 32)}) == [4, 6]


CHANGES = {
    "attribute": lambda layers: setattr(layers[2].self_attn, "scaling", 0.5),
    "lora scale": lambda layers: layers[2].self_attn.q_proj.scaling.update(default=1.0),
    "frozen": lambda layers: layers[2].requires_grad_(False),
    "eval mode": lambda layers: layers[2].eval(),
    "hook": lambda layers: layers[2].mlp.register_forward_hook(lambda module, inputs, output: 2 * output),
    "tied": lambda layers: setattr(layers[2].mlp.up_proj, "weight", layers[3].mlp.up_proj.weight),
}


@pytest.mark.parametrize("change", CHANGES)
def test_a_layer_that_differs_is_not_left_out(change):
    model = deep_model()
    CHANGES[change](layers_of(model))
    assert capture_with_few_layers(model, lambda: len(layers_of(model))) == 6


def test_only_an_objective_is_trusted_to_treat_layers_alike(monkeypatch):
    model = deep_model()
    monkeypatch.setattr(
        "cyxnode.prepare.jobs.capturing.capture_cheaply",
        lambda *_, **__: pytest.fail(f"{len(layers_of(model))} layers"),
    )
    for loss, depth in ((SFT, 4), (lambda module, batch: SFT(module, batch), 6)):
        with pytest.raises(pytest.fail.Exception, match=f"{depth} layers"):
            capture_training(model, loss, Recipe(), (), BATCH)
