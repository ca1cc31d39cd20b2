"""Mixed precision at capture: which casts a graph gets, and that no autocast block is ignored."""

from __future__ import annotations

import threading
import warnings

import pytest
import torch
from torch import nn
from torch._subclasses.fake_tensor import FakeTensorMode
from torch.nn import functional

from cyxnode.executor.program.calls import GraphRunner
from cyxnode.executor.program.check import read_model, read_program
from cyxnode.executor.program.dataflow import operands
from cyxnode.executor.program.operations import operations
from cyxnode.prepare.capture import autocast_policy as policy
from cyxnode.prepare.capture.autocast import following_autocast
from cyxnode.prepare.capture.capture import capture
from cyxnode.prepare.capture.use import capture_use
from cyxnode.protocol.errors import LocalError

CPU = torch.device("cpu")
BATCH = {"x": torch.randn(4, 6, generator=torch.Generator().manual_seed(0)), "y": torch.tensor([0, 1, 2, 0])}


def two_layers():
    torch.manual_seed(0)
    return nn.Sequential(nn.Linear(6, 6), nn.Linear(6, 3))


def plain(module, batch):
    return functional.cross_entropy(module(batch["x"]), batch["y"])


def types(captured, operation):
    nodes = read_program(captured.document).training.graph.nodes
    return [node.result.dtype for node in nodes if node.operation.startswith(operation)]


def gradients(captured):
    program = read_program(captured.document)
    trained = program.document.names("trained")
    tensors = {name: one.clone().requires_grad_(name in trained) for name, one in captured.tensors.items()}
    loss = GraphRunner(program.document, program.training.graph, CPU).run(tensors, BATCH, None)["loss"]
    return dict(zip(trained, torch.autograd.grad(loss, [tensors[name] for name in trained]), strict=True))


def test_a_bf16_step_has_the_gradients_of_autocast_and_float32_weights():
    module = two_layers()
    captured = capture(module, plain, BATCH, precision="bf16")
    with torch.autocast("cpu", torch.bfloat16):
        loss = plain(module, BATCH)
    loss.backward()
    assert (captured.precision, types(captured, "linear")) == ("bf16", ["bfloat16"] * 2)
    for name, found in gradients(captured).items():
        torch.testing.assert_close(found, module.get_parameter(name).grad, rtol=2**-7, atol=1e-4)
        assert torch.equal(found, found.bfloat16().float())


@pytest.mark.parametrize("device", ["cuda", "cpu"])
def test_blocks_in_the_step_decide_and_a_disabled_one_is_honoured(device):
    def step(module, batch):
        with torch.autocast(device, torch.bfloat16):
            hidden = module[0](batch["x"])
            assert torch.is_autocast_enabled(device)  # Transformers disables autocast only then
            with torch.autocast(device, enabled=False):
                return functional.cross_entropy(module[1](hidden.float()), batch["y"])

    captured = capture(two_layers(), step, BATCH)
    assert (captured.precision, types(captured, "linear")) == ("bf16", ["bfloat16", "float32"])
    assert capture(two_layers(), step, BATCH, precision="bf16").document == captured.document
    with pytest.raises(LocalError, match=r'test_autocast.py:\d+: uses torch.autocast, but the job has precision="f'):
        capture(two_layers(), step, BATCH, precision="float32")


def test_a_block_around_the_capture_counts():
    with torch.autocast("cpu", torch.bfloat16):
        captured = capture(two_layers(), plain, BATCH)
        assert torch.is_autocast_enabled("cpu")
    assert captured.document == capture(two_layers(), plain, BATCH, precision="bf16").document


@pytest.mark.skipif(torch.cuda.is_available(), reason="PyTorch disables the block only without a GPU")
def test_a_block_that_pytorch_has_disabled_is_not_passed_over():
    with warnings.catch_warnings(action="ignore"):
        step = torch.autocast("cuda", torch.bfloat16)(plain)
    with pytest.raises(LocalError, match='pass precision="bf16" or precision="float32"'):
        capture(two_layers(), step, BATCH)
    assert types(capture(two_layers(), step, BATCH, precision="bf16"), "linear") == ["bfloat16"] * 2


def test_other_threads_keep_pytorchs_autocast():
    found = []

    def multiply():
        with torch.autocast("cpu", torch.bfloat16):
            found.append((torch.ones(2, 2) @ torch.ones(2, 2)).dtype)

    with following_autocast(None):
        thread = threading.Thread(target=multiply)
        thread.start()
        thread.join()
        multiply()
    multiply()
    assert found == [torch.bfloat16, torch.float32, torch.bfloat16]


def test_a_weight_is_cast_once_and_attention_stays_fused():
    def step(module, batch):
        heads = module[0](module[0](batch["x"])).view(1, 2, 2, 6)
        attended = functional.scaled_dot_product_attention(heads, heads, heads, is_causal=True)
        return functional.cross_entropy(module[1](attended.view(4, 6)), batch["y"])

    captured = capture(two_layers(), step, BATCH, precision="bf16")
    program = read_program(captured.document)
    read = [slot for node in program.training.graph.nodes for slot in operands(node)]
    assert [read.count(slot) for slot in range(len(program.document.tensors))] == [1] * 4
    assert types(captured, "scaled_dot_product_attention") == ["bfloat16"]


def test_frozen_bf16_weights_stay_bf16_and_are_never_converted():
    module = two_layers()
    module[0].requires_grad_(False).bfloat16()
    captured = capture(module, plain, BATCH, precision="bf16")
    program = read_program(captured.document)
    frozen = {slot for slot, tensor_spec in enumerate(program.document.tensors) if tensor_spec.dtype == "bfloat16"}
    readers = [node.operation for node in program.training.graph.nodes if frozen & set(operands(node))]
    assert (len(frozen), readers) == (2, ["linear.default"])
    assert gradients(captured)["1.weight"].any()


def test_half_products_without_autocast_stay_a_float32_job_and_float16_is_refused_in_bf16():
    module = two_layers()
    module[0].requires_grad_(False).bfloat16()

    def step(module, batch):
        hidden = module[0](batch["x"].to(module[0].weight.dtype))
        return functional.cross_entropy(module[1](hidden.float()), batch["y"])

    assert capture(module, step, BATCH).precision == "float32"
    module[0].half()
    assert capture(module, step, BATCH).precision == "float32"
    with pytest.raises(LocalError, match="computes in float16"):
        capture(module, step, BATCH, precision="bf16")


def test_a_cast_that_did_nothing_in_the_trace_cuts_no_gradient_and_loses_no_write():
    def step(module, batch):
        hidden = module[0](batch["x"])
        row = hidden[0]
        hidden.float().mul_(3)
        logits = module[1](hidden + row)
        with torch.no_grad():
            largest = logits.float().max()
        return {"loss": functional.cross_entropy(logits, batch["y"]), "largest": largest}

    exact, mixed = (gradients(capture(two_layers(), step, BATCH, precision=one)) for one in ("float32", "bf16"))
    for name, expected in exact.items():
        assert (mixed[name] - expected).norm() < 0.05 * expected.norm()


def test_predictions_come_out_in_float32():
    captured = capture_use(two_layers().bfloat16(), BATCH, lambda module, batch: module(batch["x"]), "out", "bf16")
    assert read_model(captured.document)[1].results["out"].dtype == "float32"


def test_an_unknown_precision_is_refused():
    with pytest.raises(LocalError, match=r"""precision: is 'fp16'.*use "float32" or "bf16\""""):
        capture(two_layers(), plain, BATCH, precision="fp16")


def test_the_policy_has_every_operation_that_cuda_casts():
    """The test covers the operators with a CUDA autocast kernel, except those that only promote or are refused."""
    promoted = {"addcdiv", "addcmul", "atan2", "bilinear", "cross", "dot", "grid_sampler", "index_put", "scatter_add"}
    promoted |= {"tensordot", "vdot", "binary_cross_entropy"}
    names = [name for name in operations() if name != "getitem"]
    has_kernel = torch._C._dispatch_has_kernel_for_dispatch_key
    aten = [name for name in names if "::" not in name]
    cast = {name.split(".")[0] for name in aten if has_kernel(f"aten::{name.removesuffix('.default')}", "AutocastCUDA")}
    assert len(cast) > 50
    assert cast - policy.BF16 - policy.FLOAT32 == promoted
    known = {name.split(".")[0] for name in names}
    assert known >= policy.BF16 | policy.FLOAT32 | policy.FOLLOWING | policy.PROMOTING


@pytest.mark.parametrize(
    "function",
    [
        lambda x: x @ x.t(),
        lambda x: x.softmax(-1),
        lambda x: functional.layer_norm(x, (6,)),
        lambda x: functional.gelu(x),
        lambda x: x.square(),
        lambda x: x.sum(-1),
        lambda x: x.mean(-1),
        lambda x: x * torch.ones((), device=x.device),
        lambda x: x + torch.ones(6, device=x.device),
    ],
)
def test_types_are_those_of_cudas_autocast(function):
    """PyTorch's own CUDA policy runs on fake tensors without a GPU."""
    with FakeTensorMode():
        x = torch.empty(4, 6, dtype=torch.bfloat16, device="cuda")
        usual = torch.get_autocast_dtype("cuda")
        torch.set_autocast_enabled("cuda", True)
        torch.set_autocast_dtype("cuda", torch.bfloat16)
        try:
            expected = function(x).dtype
        finally:
            torch.set_autocast_enabled("cuda", False)
            torch.set_autocast_dtype("cuda", usual)
    captured = capture_use(two_layers(), BATCH, lambda module, batch: function(module[0](batch["x"])), "out", "bf16")
    last = [node for node in read_model(captured.document)[1].graph.nodes if node.operation != "_to_copy.default"][-1]
    assert getattr(torch, last.result.dtype) == expected
