"""The operators for experts and for linear attention against their definitions."""

import pytest
import torch

from cyxnode.executor.program.document import GraphNode, TensorSpec
from cyxnode.executor.program.expert_linear import expert_linear
from cyxnode.executor.program.fused import EXPERT_LINEAR, FUSED, GATED_DELTA_RULE
from cyxnode.executor.program.gated_delta_rule import gated_delta_rule

CPU = torch.device("cpu")


def assert_alike(function, definition, floats, other, device) -> None:
    found = []
    for compute, place in (function, device), (definition, CPU):
        operands = [one.to(place).requires_grad_() for one in floats]
        result = compute(*operands, other.to(place))
        found.append([one.cpu() for one in (result, *torch.autograd.grad(result.sin().sum(), operands))])
    torch.testing.assert_close(*found, rtol=1e-4, atol=1e-4)


def check_experts(device) -> None:
    torch.manual_seed(0)
    floats = (torch.randn(9, 4), torch.randn(6, 5, 4))
    experts = torch.tensor([5, 0, 5, 2, 2, 5, 0, 3, 5])
    assert_alike(expert_linear, lambda x, w, at: (w[at] @ x[..., None])[..., 0], floats, experts, device)


def token_by_token(query, key, value, decay, beta, positions):
    state = torch.zeros(*key.shape[:2], key.shape[3], value.shape[3])
    results = []
    for at in range(key.shape[2]):
        state = state * (decay[:, :, at].exp() * (positions[:, None, at] != 0))[..., None, None]
        error = value[:, :, at, None] - key[:, :, at, None] @ state
        state = state + (beta[:, :, at, None] * key[:, :, at])[..., None] * error
        results.append(query[:, :, at, None] @ state)
    return torch.cat(results, 2)


def check_delta_rule(device) -> None:
    torch.manual_seed(0)
    rows = [150], [3, 61, 1, 70, 15]  # within a chunk, at its edge and across it
    positions = torch.stack([torch.cat([torch.arange(length) for length in row]) for row in rows])
    query, key = torch.nn.functional.normalize(torch.randn(2, 2, 2, 150, 4), dim=-1)
    floats = query, key, torch.randn(2, 2, 150, 3), -torch.rand(2, 2, 150) / 50, torch.rand(2, 2, 150) / 4
    assert_alike(gated_delta_rule, token_by_token, floats, positions, device)


@pytest.mark.parametrize("check", [check_experts, check_delta_rule])
def test_result_and_gradients_follow_the_definition(check) -> None:
    check(CPU)


@pytest.mark.gpu
@pytest.mark.parametrize("check", [check_experts, check_delta_rule])
def test_result_and_gradients_follow_the_definition_on_a_gpu(check, device) -> None:
    check(device)


def test_a_row_without_an_expert_gives_nan() -> None:
    result = expert_linear(torch.ones(3, 2), torch.ones(2, 1, 2), torch.tensor([2, 1, -1]))
    assert result.isnan().flatten().tolist() == [True, False, True]


@pytest.mark.parametrize(
    ("operation", "shapes"),
    [
        (EXPERT_LINEAR, [(6, 4), (8, 5, 4), (6,)]),
        (GATED_DELTA_RULE, [(2, 3, 5, 4), (2, 3, 5, 4), (2, 3, 5, 7), (2, 3, 5), (2, 3, 5), (2, 5)]),
    ],
)
def test_operands_that_do_not_match_are_refused(operation, shapes) -> None:
    forms = [*(TensorSpec("float32", shape) for shape in shapes[:-1]), TensorSpec("int64", shapes[-1])]
    node = GraphNode(operation, [{"v": at} for at in range(len(forms))], {}, None, None)
    assert FUSED[operation](node, forms).operations > 0
    for at, form in enumerate(forms):
        for wrong in TensorSpec("int8", form.shape), TensorSpec(form.dtype, tuple(side + 1 for side in form.shape)):
            with pytest.raises(ValueError, match=r"float|int64|\["):
                FUSED[operation](node, [*forms[:at], wrong, *forms[at + 1 :]])


def test_experts_take_the_groups_that_belong_to_a_recomputed_order():
    """Under a juror's perturbation, the second run of a segment may route a row elsewhere."""
    rows = torch.randn(6, 3, requires_grad=True)
    weight = torch.randn(2, 4, 3)
    recomputed = []
    routes = torch.tensor([0, 0, 0, 1, 1, 1]), torch.tensor([0, 1, 0, 1, 1, 1])
    with torch.autograd.graph.saved_tensors_hooks(recomputed.append, lambda saved: saved):
        expert_linear(rows, weight, routes[1])
    with torch.autograd.graph.saved_tensors_hooks(lambda _: recomputed.pop(0), lambda saved: saved):
        total = expert_linear(rows, weight, routes[0]).sum()
    torch.testing.assert_close(torch.autograd.grad(total, rows)[0], weight[routes[1]].sum(1))
