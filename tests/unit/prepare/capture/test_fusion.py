"""Fused graphs against the modules of transformers and PEFT that they were captured from."""

import pytest
import torch
from peft import LoraConfig, get_peft_model
from torch import nn
from transformers.models.gemma2.modeling_gemma2 import Gemma2RMSNorm
from transformers.models.llama.modeling_llama import LlamaRMSNorm
from transformers.models.olmo2.modeling_olmo2 import Olmo2RMSNorm

from cyxnode.executor.program.calls import GraphRunner
from cyxnode.executor.program.check import read_program
from cyxnode.prepare.capture.capture import capture

WIDTH = 8


def checked_operations(model, forward, precision="float32"):
    """Compares the graph's loss and gradients with PyTorch's, and returns the names of its operations."""
    torch.manual_seed(0)
    for weight in model.parameters():
        nn.init.normal_(weight, std=0.5)
    batch = {"x": torch.randn(2, WIDTH, WIDTH), "y": torch.randn(2, WIDTH, WIDTH)}

    def loss(model, batch):
        return (forward(model, batch["x"]).float() - batch["y"]).square().sum()

    captured = capture(model, loss, batch, precision=precision)
    document = read_program(captured.document).document
    trained = {name: captured.parameters[name] for name in document.names("trained")}
    runner = GraphRunner(document, document.training, torch.device("cpu"))
    fused = runner.run(captured.tensors | trained, batch, None)["loss"]
    with torch.autocast("cpu", enabled=precision == "bf16"):
        plain = loss(model, batch)
    results = [(total, *torch.autograd.grad(total, list(trained.values()))) for total in (fused, plain)]
    for actual, expected in zip(*results, strict=True):
        assert (actual - expected).norm() <= (0.03 if precision == "bf16" else 1e-5) * expected.norm()
    return [node.operation.partition(".")[0] for node in document.training.nodes]


@pytest.mark.slow
@pytest.mark.parametrize(("precision", "dtype"), [("float32", torch.float32), ("bf16", torch.bfloat16)])
@pytest.mark.parametrize("norm", [LlamaRMSNorm, Gemma2RMSNorm, Olmo2RMSNorm])
def test_lora_and_rms_norm_become_one_operator_each(norm, precision, dtype):
    base = nn.Sequential(nn.Linear(WIDTH, WIDTH), norm(WIDTH, eps=0.5)).to(dtype)
    model = get_peft_model(base, LoraConfig(r=2, lora_alpha=3, target_modules=["0"]))
    operations = checked_operations(model, lambda model, x: model(x.to(dtype)), precision)
    assert [operations.count(name) for name in ("addmm", "rms_norm", "linear", "rsqrt")] == [1, 1, 2, 0]
    if norm is LlamaRMSNorm:
        assert "mul" not in operations


def normalized(x, *, power=2, dim=-1, keepdim=True, alpha=1):
    return x * x.pow(power).mean(dim, keepdim=keepdim).add(0.5, alpha=alpha).rsqrt()


def with_constant_factor(x):
    with torch.no_grad():
        factor = (x.pow(2).mean(-1, keepdim=True) + 0.5).rsqrt()
    return x * factor


def with_shared_factor(x):
    factor = (x.pow(2).mean(-1, keepdim=True) + 0.5).rsqrt()
    return x * factor + factor


def with_overwritten_input(layer, x):
    x = x.clone()
    factor = (x.pow(2).mean(-1, keepdim=True) + 0.5).rsqrt()
    x[0].add_(1)
    return layer(x * factor)


LOOKALIKES = {
    "another power": lambda layer, x: normalized(layer(x), power=4),
    "another dimension": lambda layer, x: normalized(layer(x), dim=1),
    "a transposed factor": lambda layer, x: normalized(layer(x[0]), keepdim=False),
    "a scaled epsilon": lambda layer, x: normalized(layer(x), alpha=3),
    "a factor without gradient": lambda layer, x: with_constant_factor(layer(x)),
    "a factor that is used again": lambda layer, x: with_shared_factor(layer(x)),
    "an overwritten input": with_overwritten_input,
    "an update with a bias": lambda layer, x: layer(x) + layer(x.cos()) * 2.0,
    "a broadcast update": lambda layer, x: layer(x) + nn.functional.linear(x[0], layer.weight) * 2.0,
    "a gated update": lambda layer, x: layer(x) + nn.functional.linear(x, layer.weight) * x,
}


@pytest.mark.slow
@pytest.mark.parametrize("name", LOOKALIKES)
def test_a_similar_computation_is_left_alone(name):
    assert not {"rms_norm", "addmm"} & set(checked_operations(nn.Linear(WIDTH, WIDTH), LOOKALIKES[name]))


def test_the_weight_of_a_fused_norm_can_be_trained():
    model = nn.Sequential(nn.Linear(WIDTH, WIDTH), LlamaRMSNorm(WIDTH))
    operations = checked_operations(model, lambda model, x: model(x))
    assert "rms_norm" in operations and "mul" not in operations
