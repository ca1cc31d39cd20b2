"""A GPU's loss computes only the labelled tokens, which the host counts."""

import pytest
import torch
from torch import nn
from torch.nn import functional

import mock_cuda
from cyxnode.executor.data.columns import Columns
from cyxnode.executor.program.fused import IGNORED
from cyxnode.executor.program.labelled_tokens import capacity_for
from cyxnode.executor.program.linear_cross_entropy import _Head, linear_cross_entropy
from cyxnode.executor.program.operators import fused_linear_cross_entropy
from cyxnode.executor.steps.computation import Computation
from cyxnode.executor.steps.order import check_order
from cyxnode.prepare.capture.capture import capture
from cyxnode.prepare.jobs.order import Recipe, order_of
from support.training.packed_references import with_gradients
from support.training.training_orders import CPU

TOKENS = 64
LABEL_COUNTS = 0, 5, 16, 17, 30, 63


@pytest.mark.parametrize("per_token", [False, True])
@pytest.mark.parametrize("positions", [[], [0], [11], [0, 3, 4, 11]], ids=str)
def test_a_capacity_changes_neither_loss_nor_gradients(positions, per_token):
    torch.manual_seed(0)
    target = torch.full((12,), IGNORED)
    target[positions] = torch.randint(9, (len(positions),))
    operands = [torch.randn(12, 4), torch.randn(9, 4)]

    def plain(x, weight):
        return functional.cross_entropy(x @ weight.T, target, reduction="none" if per_token else "sum")

    def compacted(x, weight):
        return linear_cross_entropy([x], [weight], target, per_token=per_token, capacity=4)

    torch.testing.assert_close(with_gradients(compacted, operands), with_gradients(plain, operands))


@pytest.mark.parametrize(("batch_shapes", "expected"), [(1, 8), (6, 4), (25, 1)])
def test_few_capacities_hold_any_number_of_labels(batch_shapes, expected):
    targets = (torch.where(torch.arange(500) < labels, 0, IGNORED) for labels in range(501))
    capacities = [capacity_for(target, batch_shapes) for target in targets]
    assert all(labels <= capacity <= 500 for labels, capacity in enumerate(capacities))
    assert len(set(capacities)) == expected


def order_with(change_target=lambda target: target):
    def loss(model, batch):
        target = change_target(functional.pad(batch["labels"][:, 1:], (0, 1), value=IGNORED).flatten())
        return fused_linear_cross_entropy([model[0](batch["x"][0])], [model[1].weight], target)

    torch.manual_seed(0)
    labels = torch.stack([torch.where(torch.arange(TOKENS) < TOKENS - count, IGNORED, 3) for count in LABEL_COUNTS])
    columns = {"x": torch.randn(len(labels), TOKENS, 4), "labels": labels}
    model = nn.Sequential(nn.Linear(4, 8, bias=False), nn.Linear(8, 9, bias=False))
    captured = capture(model, loss, {name: column[-1:] for name, column in columns.items()})
    data = Columns({name: column.numpy() for name, column in columns.items()})
    return check_order(*order_of(captured, data, None, Recipe()))


def gradients(compute):
    return [compute.attempt(compute.first, step).tensors["g.0.weight"].clone() for step in range(len(LABEL_COUNTS))]


@pytest.mark.gpu
def test_a_gpu_skips_unlabelled_tokens_in_cuda_graphs_and_never_waits(device, monkeypatch):
    checked = order_with()
    expected = gradients(Computation(checked, CPU))
    compute = Computation(checked, device)
    rows = []
    logits = _Head._logits
    monkeypatch.setattr(_Head, "_logits", lambda head, inputs: rows.append(len(inputs[0])) or logits(head, inputs))
    mock_cuda.take_counts()
    eager = gradients(compute)
    assert not mock_cuda.take_counts().syncs
    assert sorted(rows) == [16, 16, 16, 32, 32, 64]
    torch.testing.assert_close(eager, expected, check_device=False)
    with compute.graphed(100) as graphs:
        for _ in range(3):
            mock_cuda.take_counts()
            replayed = gradients(compute)
            syncs = mock_cuda.take_counts().syncs
            assert all(map(torch.equal, replayed, eager))
        assert not syncs
        assert (graphs.fallback_reason, graphs.replays) == ("", 3 * len(LABEL_COUNTS))


def overwritten(target):
    target[:40].fill_(1)
    return target


@pytest.mark.parametrize("change_target", [overwritten, lambda target: target.clamp(min=0)])
@pytest.mark.gpu
def test_labels_that_the_graph_adds_are_not_skipped(device, change_target):
    checked = order_with(change_target)
    expected = gradients(Computation(checked, CPU))
    torch.testing.assert_close(gradients(Computation(checked, device)), expected, check_device=False)
