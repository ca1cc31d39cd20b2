"""A bf16 graph in float32 and with half a batch, and bf16 products on a CPU that has no instructions for them."""

from __future__ import annotations

import copy

import pytest
import torch
from torch import nn
from torch.multiprocessing.reductions import StorageWeakRef
from torch.nn import functional
from torch.utils._python_dispatch import TorchDispatchMode

from cyxnode.executor.program import upcasting
from cyxnode.executor.program.calls import GraphRunner
from cyxnode.executor.program.check import read_program
from cyxnode.executor.program.variants import variant_of
from cyxnode.prepare.capture.capture import capture

CPU = torch.device("cpu")
WIDTH = 24


def loss(module, batch):
    return functional.mse_loss(module(batch["x"]), batch["y"])


def frozen_base():
    """A trained layer before six frozen ones, so that the backward pass needs them all."""
    torch.manual_seed(0)
    frozen = [nn.Linear(WIDTH, WIDTH).requires_grad_(False).bfloat16() for _ in range(6)]
    layers = [one for layer in frozen for one in (nn.Tanh(), layer)]
    module = nn.Sequential(nn.Linear(5, WIDTH), nn.ReLU(inplace=True), *layers)
    return module, {"x": torch.randn(3, 5), "y": torch.randn(3, WIDTH)}


def gradient(captured, batch, variant=None):
    program = read_program(captured.document)
    program = variant_of(program, variant) if variant else program
    tensors = captured.tensors | {"0.weight": captured.tensors["0.weight"].clone().requires_grad_()}
    found = GraphRunner(program.document, program.training.graph, CPU).run(tensors, batch, None)["loss"]
    return torch.autograd.grad(found, tensors["0.weight"])[0]


class Watching(TorchDispatchMode):
    """Notes the types of products, and the most float32 copies of frozen matrices that exist at once."""

    def __init__(self):
        super().__init__()
        self.copies = []
        self.most = 0
        self.products = set()

    @classmethod
    def _should_skip_dynamo(cls):
        return False

    def __torch_dispatch__(self, func, types, args=(), kwargs=None):
        result = func(*args, **(kwargs or {}))
        converts = func in (torch.ops.aten._to_copy.default, torch.ops.aten.copy_.default)
        if converts and (result.dtype, result.shape) == (torch.float32, (WIDTH, WIDTH)):
            self.copies.append(StorageWeakRef(result.untyped_storage()))
            self.most = max(self.most, sum(not one.expired() for one in self.copies))
        if func in (torch.ops.aten.mm.default, torch.ops.aten.addmm.default):
            self.products.add(result.dtype)
        return result


def test_the_float32_variant_is_the_model_in_float32_without_a_copy_of_it():
    module, batch = frozen_base()
    captured = capture(module, loss, batch, precision="bf16")
    exact = copy.deepcopy(module).float()
    loss(exact, batch).backward()
    with Watching() as watcher:
        found = gradient(captured, batch, "float32")
    torch.testing.assert_close(found, exact[0].weight.grad, rtol=1e-5, atol=1e-9)
    assert (len(watcher.copies), watcher.most, watcher.products) == (12, 1, {torch.float32})


def test_a_cpu_without_bf16_multiplies_in_float32_and_rounds_alike(monkeypatch):
    module, batch = frozen_base()
    captured = capture(module, loss, batch, precision="bf16")
    found = {}
    for fast, dtype in ((True, torch.bfloat16), (False, torch.float32)):
        monkeypatch.setattr(upcasting, "has_fast_bf16", lambda device, fast=fast: fast)
        with Watching() as seen:
            found[fast] = gradient(captured, batch)
        assert (seen.products, seen.most) == ({dtype}, int(not fast))
    assert (found[True] - found[False]).norm() < 0.02 * found[True].norm()
    assert torch.equal(found[False], found[False].bfloat16().float())


def test_a_write_to_a_saved_operand_is_still_an_error():
    x = torch.ones(2, 2, dtype=torch.bfloat16, requires_grad=True) * 1
    product = upcasting.through_float32(torch.mm)(x, x)
    x.add_(1)
    with pytest.raises(RuntimeError, match="modified by an inplace operation"):
        product.sum().backward()


@pytest.mark.parametrize(
    ("rows", "chosen"), [(3, lambda one: one[[0, 1, 0]]), (1, lambda one: one[:, [0, 1, 2, 0, 1]])]
)
def test_half_a_batch_repeats_the_first_half(rows, chosen):
    module = nn.Sequential(nn.Linear(5, 5))
    batch = {"x": torch.randn(rows, 5), "y": torch.randn(rows, 5)}
    captured = capture(module, loss, batch, precision="bf16")
    halved = {name: chosen(one) for name, one in batch.items()}
    assert torch.equal(gradient(captured, batch, "half batch"), gradient(captured, halved))


def test_an_upcast_product_writes_into_its_out_argument():
    tile = torch.zeros(2, 4, dtype=torch.bfloat16)
    ones = torch.ones(2, 2, dtype=torch.bfloat16)
    upcasting.through_float32(torch.mm)(ones, ones, out=tile[:, :2])
    assert tile.tolist() == [[2, 2, 0, 0]] * 2
