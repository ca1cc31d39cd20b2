"""Operations without a deterministic CUDA kernel: what capture writes instead has torch's values and gradients."""

import itertools
import math
from functools import partial

import pytest
import torch
from torch import nn
from torch.nn import functional as F

from cyxnode.executor.judging.perturbation import Noise, PerturbedOperands
from cyxnode.executor.program.calls import GraphRunner
from cyxnode.executor.program.check import read_model, read_program
from cyxnode.executor.program.operations import operations
from cyxnode.executor.program.ranges import input_ranges
from cyxnode.prepare.capture import resampling
from cyxnode.prepare.capture.capture import capture
from cyxnode.prepare.capture.decompositions import BACKWARD, FORWARD
from cyxnode.prepare.capture.use import capture_use

CPU = torch.device("cpu")
RULES = {**FORWARD, **BACKWARD}


@pytest.fixture(autouse=True)
def seeded():
    """Some references refuse to run in deterministic mode, which other tests leave on."""
    before = torch.are_deterministic_algorithms_enabled()
    torch._C._set_deterministic_algorithms(False)
    torch.manual_seed(0)
    yield
    torch._C._set_deterministic_algorithms(before)


def leaf(*shape):
    return torch.randn(shape, requires_grad=True)


def assert_same(name, *args, results=1, **kwargs):
    packet, _, overload = name.partition(".")
    found = RULES[name](*args, *kwargs.values())
    expected = getattr(getattr(torch.ops.aten, packet), overload)(*args, **kwargs)
    found, expected = (one[:results] if isinstance(one, tuple) else (one,) for one in (found, expected))
    close = partial(torch.testing.assert_close, rtol=1e-4, atol=5e-5, equal_nan=True, msg=lambda m: f"{args[1:]}: {m}")
    close(found, expected)
    leaves = [one for one in args if torch.is_tensor(one) and one.requires_grad]
    seed = torch.randn(found[0].shape)
    close(*(torch.autograd.grad(one[0], leaves, seed, materialize_grads=True) for one in (found, expected)))


@pytest.mark.slow
@pytest.mark.parametrize("dense", [True, False])
@pytest.mark.parametrize("name", [name for name in BACKWARD if "upsample" in name])
def test_interpolation(name, dense, monkeypatch):
    monkeypatch.setattr(resampling, "DENSE_INPUTS_MAX", 256 if dense else 0)
    axes = 1 if "1d" in name else 3 if "3d" in name else 2
    # no output is one pixel wide and several high: torch's antialiasing kernel for CPUs computes those wrongly
    for corners, lengths in itertools.product((False, True), [(7, 23, 5), (1, 4, 2), (40, 5, 6)]):
        x = leaf(2, 3, *lengths[:axes])
        for size in [(14, 46, 10), (3, 5, 2), (1, 2, 1), lengths, (9, lengths[1], 11)]:
            assert_same(name, x, list(size[:axes]), corners, None)
        for scales in [(2.0, 2.0, 2.0), (1.7, 0.6, 2.3)]:
            assert_same(name, x, None, corners, list(scales[:axes]))


def test_a_long_axis_is_interpolated_with_torchs_own_rounding():
    assert_same("upsample_linear1d.vec", leaf(1, 2, 48_000), [130_001], True, None)


@pytest.mark.parametrize("axes", [1, 2, 3])
def test_adaptive_pooling(axes):
    for size, batch in itertools.product([(3, 4, 2), (5, 1, 4), (13, 8, 9), (5, 7, 13), (6, 8, 300)], [(2, 3), (3,)]):
        x = leaf(*batch, *(6, 8, 300)[-axes:])
        assert_same(f"adaptive_avg_pool{axes}d.default", x, list(size[-axes:]))
        assert_same(
            f"adaptive_max_pool{axes}d.default", x.round().detach().requires_grad_(), list(size[-axes:]), results=2
        )


@pytest.mark.parametrize("ceil", [False, True])
def test_pooling_of_volumes(ceil):
    windows = [([2], [], [0]), ([3, 2, 4], [2, 1, 3], [1, 0, 2]), ([5, 1, 1], [1], [2, 0, 0])]
    for window, shape in itertools.product(windows, [(2, 3, 7, 6, 9), (2, 8, 8, 8)]):
        for count_padding, divisor in [(True, None), (False, None), (True, 5)]:
            assert_same("avg_pool3d.default", leaf(*shape), *window, ceil, count_padding, divisor)
        for dilation in ([1], [1, 2, 1]):
            assert_same("max_pool3d.default", leaf(*shape).round().detach().requires_grad_(), *window, dilation, ceil)


@pytest.mark.parametrize("mode", ["reflect", "replicate"])
def test_padding(mode):
    for padding in ([2, 3], [0, 4], [-1, 2], [3, -2], [1, 2, 0, 0], [4, 0, -1, 3], [1, 1, 2, 2, 3, 3]):
        assert_same("pad.default", leaf(2, 3, *[5] * (len(padding) // 2)), padding, mode, None)
    assert_same("replication_pad1d.default", leaf(2, 1), [7, 1])


@pytest.mark.parametrize(("mode", "padding", "corners"), [*itertools.product(range(3), range(3), (False, True))])
def test_grid_sampling(mode, padding, corners):
    for sizes in [(5, 8), (1, 3)] + [(4, 5, 3)] * (mode != 2):
        grid = (2 * torch.randn(2, *[6] * len(sizes), len(sizes))).requires_grad_()
        assert_same("grid_sampler.default", leaf(2, 3, *sizes), grid, mode, padding, corners)


@pytest.mark.parametrize("sides", [(5,), (5, 6), (2, 3, 4)])
def test_per_pixel_losses(sides):
    labels = torch.randint(0, 4, (3, *sides))
    for weight, reduction, ignored in itertools.product((None, torch.rand(4)), (1, 2), (-100, 2, 255)):
        arguments = leaf(3, 4, *sides), labels.masked_fill(labels == 2, ignored), weight, reduction, ignored
        assert_same("nll_loss_nd.default", *arguments)
        for smoothing in (0.0, 0.1):
            assert_same("cross_entropy_loss.default", *arguments, smoothing)


def test_median_with_ties_and_nan():
    x = torch.randn(4, 10).round()
    x[1, 3] = x[1, 7] = math.nan
    for dim, keepdim in itertools.product((0, -1), (False, True)):
        assert_same("median.dim", x.requires_grad_(), dim, keepdim, results=2)


def test_indexing():
    assert_same("take.default", leaf(3, 4), torch.tensor([[0, 11], [-1, 5]]))
    pooled, indices = F.max_pool2d(torch.randn(2, 3, 6, 7), 3, 2, return_indices=True)
    assert_same("max_unpool2d.default", pooled.requires_grad_(), indices, [6, 7])
    for reduce, include_self in itertools.product(("mean", "amax", "amin"), (False, True)):
        arguments = leaf(2, 4, 3), -2, torch.tensor([0, 3, 0, 1, 0]), leaf(2, 5, 3), reduce
        assert_same("index_reduce.default", *arguments, include_self=include_self)


@pytest.mark.parametrize("padding", [None, 2])
def test_embedding_bags_that_take_the_maximum(padding):
    indices = torch.tensor([1, 4, 1, 2, 2, 0, 3, 2])
    for offsets, has_last in [([0, 3, 3, 5], False), ([0, 3, 5, 8, 8], True)]:
        options = False, 2, False, None, has_last, padding
        assert_same("embedding_bag.padding_idx", leaf(5, 6), indices, torch.tensor(offsets), *options)


def test_every_rule_is_for_a_known_operation():
    assert set(RULES) <= set(operations())


class Everything(nn.Module):
    """Each kind of rule, behind a trained layer."""

    def __init__(self):
        super().__init__()
        self.conv = nn.Conv2d(2, 4, 3, padding=1, padding_mode="reflect")
        self.bags = nn.EmbeddingBag(4, 3, mode="max")

    def forward(self, batch):
        x = self.conv(F.interpolate(batch["x"], size=6, mode="bicubic"))
        labels = batch["y"]
        written = torch.zeros(2, 4, 6, 6)
        written[:, 1:] = x[:, 1:]
        last = x.permute(0, 2, 3, 1).clone(memory_format=torch.contiguous_format).permute(0, 3, 1, 2)
        found = [
            F.interpolate(last, scale_factor=1.5, mode="bilinear").permute(0, 2, 3, 1).view(-1, 4),
            F.interpolate(written, size=4, mode="bilinear", antialias=True),
            F.interpolate(x, size=6, mode="bicubic").mul_(2),
            F.interpolate(x.flatten(1)[:, None].repeat(1, 1, 2), size=400, mode="linear"),
            F.interpolate(x[:, None], scale_factor=2, mode="trilinear"),
            F.adaptive_avg_pool2d(x, (4, 5)),
            F.adaptive_avg_pool2d(x, 3),
            F.adaptive_max_pool2d(x, 4),
            F.local_response_norm(x, 3),
            F.max_pool3d(x, 2),
            F.pad(x, (1, 2, 2, 1), "replicate"),
            F.grid_sample(x, x[:, :2].permute(0, 2, 3, 1), padding_mode="reflection", align_corners=False),
            F.grid_sample(x, batch["x"].permute(0, 2, 3, 1), "bicubic", "reflection", align_corners=True),
            F.max_unpool2d(*F.max_pool2d(x, 2, return_indices=True), 2),
            x.median(1).values,
            x.take(labels),
            self.bags(labels[0]),
        ]
        return F.cross_entropy(x, labels, torch.arange(1.0, 5), ignore_index=3) + sum(y.sin().mean() for y in found)


def everything():
    torch.manual_seed(0)
    return Everything(), {"x": torch.randn(2, 2, 5, 5), "y": torch.randint(0, 4, (2, 6, 6))}


def loss_and_gradients(captured, batch, device):
    document = read_program(captured.document).document
    tensors = {name: value.clone().to(device) for name, value in captured.tensors.items()}
    leaves = {name: tensors[name].requires_grad_() for name in document.names("trained")}
    device_batch = {name: value.to(device) for name, value in batch.items()}
    loss = GraphRunner(document, document.training, device).run(tensors, device_batch, None)["loss"]
    GraphRunner(document, document.evaluation, device).run(
        {n: v.detach() for n, v in tensors.items()}, device_batch, None
    )
    gradients = torch.autograd.grad(loss, list(leaves.values()))
    return loss.detach().cpu(), {name: value.cpu() for name, value in zip(leaves, gradients, strict=True)}


@pytest.mark.gpu
def test_a_captured_step_runs_deterministically_on_a_device_and_matches_torch(device):
    module, batch = everything()
    torch._C._set_deterministic_algorithms(False)
    try:
        captured = capture(module, lambda module, batch: module(batch), batch)
        mixed = capture(module, lambda module, batch: module(batch), batch, precision="bf16")
        loss = module(batch)
        loss.backward()
    finally:
        torch._C._set_deterministic_algorithms(True)
    expected = loss.detach(), {name: value.grad for name, value in module.named_parameters()}
    torch.testing.assert_close(loss_and_gradients(captured, batch, device), expected, rtol=1e-4, atol=1e-6)
    with PerturbedOperands(Noise(0)):  # a juror's perturbation must not move an index
        torch.testing.assert_close(loss_and_gradients(captured, batch, CPU), expected, rtol=1e-3, atol=1e-4)
    torch.testing.assert_close(loss_and_gradients(mixed, batch, device)[0], expected[0], rtol=0.02, atol=0)


def test_only_what_needs_it_is_decomposed_and_labels_are_still_checked():
    def loss(module, batch):
        x = module(F.interpolate(batch["x"], size=3, mode="bicubic"))
        with torch.no_grad():
            blurred = F.adaptive_avg_pool2d(x, 2).mean()
        return F.cross_entropy(F.interpolate(x, size=6, mode="bilinear"), batch["y"]) + blurred

    program = read_program(capture(nn.Conv2d(2, 4, 1), loss, everything()[1]).document)
    training, evaluation = (
        {node.operation for node in one.graph.nodes} for one in (program.training, program.evaluation)
    )
    kept_operators = {"upsample_bicubic2d.vec", "adaptive_avg_pool2d.default", "cross_entropy_loss.default"}
    assert training & set(RULES) == kept_operators and evaluation & set(RULES) == kept_operators | {
        "upsample_bilinear2d.vec"
    }
    assert [one.limit for one in input_ranges(program.document, program.training.graph)["y"]] == [4]


def test_a_model_that_only_predicts_loses_its_median():
    captured = capture_use(
        nn.Linear(3, 5), {"x": torch.randn(4, 3)}, lambda net, batch: net(batch["x"]).median(1)[0], "y"
    )
    assert "median.dim" not in {node.operation for node in read_model(captured.document)[1].graph.nodes}


def test_the_cost_of_a_long_axis_stays_linear():
    def loss(module, batch):
        return F.interpolate(module(batch["x"]), scale_factor=2, mode="linear").square().mean()

    program = read_program(capture(nn.Conv1d(1, 8, 1), loss, {"x": torch.randn(2, 1, 16_000)}).document)
    outputs = 2 * 8 * 32_000
    assert program.training.operations < 30 * outputs and program.training.activation_bytes < 8 * 4 * outputs
    assert program.bytes_of("fixed") <= 2 * 12 * 32_000
