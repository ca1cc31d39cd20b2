"""Compares each random operator with PyTorch's: equal values when deterministic, equal distributions otherwise."""

from __future__ import annotations

import inspect
import math
from collections.abc import Callable
from typing import Any

import pytest
import torch
from torch import Tensor, nn
from torch.nn import functional

from cyxnode.executor.program.drawn import RANDOM_OPERATORS
from cyxnode.executor.program.draws import RandomStream
from cyxnode.executor.program.operations import operations

ATEN: Any = torch.ops.aten
MANY = 40_000
X = torch.linspace(-2, 2, MANY).reshape(4, 100, 10, 10)
LARGEST = 4.5  # standard errors that a mean may lie off


def both(name: str, *args: Any, seed: int = 1, **kwargs: Any) -> tuple[Any, Any]:
    """Return our result and torch's, each computed from a copy of the arguments."""
    packet, overload = name.split(".")
    own, torchs = ([one.clone() if isinstance(one, Tensor) else one for one in args] for _ in range(2))
    torch.manual_seed(seed)
    return RANDOM_OPERATORS[name](RandomStream("step", seed, 0), *own, **kwargs), getattr(
        getattr(ATEN, packet), overload
    )(*torchs, **kwargs)


def test_every_random_operator_has_a_seeded_implementation() -> None:
    assert (
        {name for name, row in operations().items() if row.family == "random"}
        <= set(RANDOM_OPERATORS)
        <= set(operations())
    )


@pytest.mark.parametrize(
    ("name", "args"),
    [
        *((f"{name}.default", (X, p, train))
          for name in ("dropout", "dropout_", "feature_dropout", "alpha_dropout")
          for p, train in ((0.3, False), (0.0, True), (1.0, True))),
        ("rrelu.default", (X,)),
        ("rrelu.default", (X, 0.1, 0.1, True)),
        ("bernoulli.default", ((X > 0).float(),)),
        ("bernoulli_.float", (X, 0.0)),
        ("bernoulli_.float", (X, 1.0)),
    ],
)  # fmt: skip
def test_deterministic_cases_equal_torch(name: str, args: tuple[Any, ...]) -> None:
    own, torchs = both(name, *args)
    assert torch.equal(own, torchs)


@pytest.mark.parametrize(
    ("name", "args"),
    [
        ("dropout.default", (X, 0.3, True)),
        ("dropout_.default", (X, 0.3, True)),
        ("feature_dropout.default", (X, 0.3, True)),
        ("alpha_dropout.default", (X, 0.3, True)),
        ("rrelu.default", (X, 0.1, 0.4, True)),
        ("bernoulli.default", (X.abs() / 2,)),
        ("bernoulli_.float", (X, 0.2)),
        ("exponential_.default", (X, 2.0)),
        ("rand.default", ([MANY],)),
        ("randn.default", ([MANY],)),
        ("rand_like.default", (X,)),
        ("randn_like.default", (X,)),
        ("randint.low", (-3, 5, [MANY])),
        ("randperm.default", (MANY,)),
    ],
)
def test_random_cases_have_torchs_distribution(name: str, args: tuple[Any, ...]) -> None:
    own, torchs = (one.double().flatten() for one in both(name, *args))
    assert own.shape == torchs.shape
    independent = 400 if name == "feature_dropout.default" else MANY
    for moment in (1, 2):
        a = own**moment
        b = torchs**moment
        error = math.sqrt((float(a.var()) + float(b.var())) / independent)
        assert abs(float(a.mean() - b.mean())) <= LARGEST * error
    # The quantiles must agree too.
    for bound in torchs.quantile(torch.tensor([0.05, 0.25, 0.5, 0.75, 0.95], dtype=torch.double)) + 1e-6:
        assert abs(float((own < bound).double().mean() - (torchs < bound).double().mean())) <= LARGEST / math.sqrt(
            independent
        )


@pytest.mark.parametrize("name", ["dropout.default", "feature_dropout.default", "alpha_dropout.default"])
def test_gradients_flow_only_through_kept_elements(name: str) -> None:
    x = torch.ones(4, 5, 3, requires_grad=True)
    out = RANDOM_OPERATORS[name](RandomStream("step", 1, 1), x, 0.5, True)
    (gradient,) = torch.autograd.grad(out.sum(), x)
    keep_mask = out == out.max()
    assert 0 < int(keep_mask.sum()) < out.numel()
    assert torch.equal(gradient != 0, keep_mask)


def layers(kind: type[nn.RNNBase], **options: Any) -> tuple[Tensor, Any, list[Tensor], list[Any]]:
    """Input, first states, weights, and the last arguments of a stack of three layers."""
    torch.manual_seed(3)
    module = kind(3, 4, num_layers=3, **options)
    ways = 1 + module.bidirectional
    start = torch.randn(3 * ways, 2, 4)
    hidden = [start, start + 1] if kind is nn.LSTM else start
    return torch.randn(2, 2, 3), hidden, [one.detach() for one in module.parameters()], [
        module.bias, 3, 1e-9, True, module.bidirectional, module.batch_first,
    ]  # fmt: skip


@pytest.mark.parametrize("options", [{}, {"bidirectional": True}, {"bias": False, "batch_first": True}])
@pytest.mark.parametrize(
    ("kind", "name"), [(nn.LSTM, "lstm"), (nn.GRU, "gru"), (nn.RNN, "rnn_tanh"), (nn.RNN, "rnn_relu")]
)
def test_an_rnn_run_layer_by_layer_equals_torchs_stacked_one(
    kind: type[nn.RNNBase], name: str, options: dict[str, Any]
) -> None:
    """A dropout rate of 1e-9 drops nothing, but still makes the layers run separately."""
    x, hidden, weights, last = layers(kind, **options)
    apart = RANDOM_OPERATORS[f"{name}.input"](RandomStream("step", 1, 1), x, hidden, weights, *last)
    last[2] = 0.0
    whole = getattr(ATEN, name).input(x, hidden, weights, *last)
    assert len(apart) == len(whole)
    for own, torchs in zip(apart, whole, strict=True):
        assert torch.equal(own, torchs)


def test_dropout_lies_between_layers_and_not_after_the_last() -> None:
    x, hidden, weights, last = layers(nn.LSTM)
    last[2] = 1.0
    dropped = RANDOM_OPERATORS["lstm.input"](RandomStream("step", 1, 1), x, hidden, weights, *last)
    torchs = ATEN.lstm.input(x, hidden, weights, *last)
    assert all(torch.equal(one, other) for one, other in zip(dropped, torchs, strict=True))
    assert bool((dropped[0] != 0).all())


MASKS: list[Callable[[], dict[str, Any]]] = [
    dict,
    lambda: {"is_causal": True},
    lambda: {"scale": 0.3},
    lambda: {"attn_mask": torch.ones(5, 7, dtype=torch.bool).tril(1)},
    lambda: {"attn_mask": torch.linspace(-1, 1, 35).reshape(5, 7)},
    lambda: {"enable_gqa": True},
]


@pytest.mark.parametrize("mask", MASKS)
def test_unfused_attention_equals_torchs(mask: Callable[[], dict[str, Any]]) -> None:
    """The dropout rate is so small that nothing is dropped."""
    torch.manual_seed(4)
    options = mask()
    heads = 2 if options.get("enable_gqa") else 4
    query = torch.randn(2, 4, 5, 8)
    key = torch.randn(2, heads, 7, 8)
    value = torch.randn(2, heads, 7, 6)
    own = RANDOM_OPERATORS["scaled_dot_product_attention.default"](
        RandomStream("step", 1, 1), query, key, value, dropout_p=1e-9, **options
    )
    torchs = functional.scaled_dot_product_attention(query, key, value, **options)
    torch.testing.assert_close(own, torchs, rtol=1e-5, atol=1e-6)


def test_attention_dropout_keeps_the_mean() -> None:
    torch.manual_seed(5)
    query = torch.randn(64, 8, 4)
    key = torch.randn(64, 8, 4)
    whole = functional.scaled_dot_product_attention(query, key, torch.ones(64, 8, 1))
    dropped = RANDOM_OPERATORS["scaled_dot_product_attention.default"](
        RandomStream("step", 1, 1), query, key, torch.ones(64, 8, 1), None, 0.25
    )
    assert not torch.allclose(dropped, whole, atol=0.1)
    assert abs(float(dropped.mean()) - 1) < 0.1


def test_each_implementation_takes_the_arguments_of_its_overload() -> None:
    for name, function in RANDOM_OPERATORS.items():
        library, _, own = name.rpartition("::")
        packet, overload = own.split(".")
        row = operations()[name]
        schema = getattr(getattr(getattr(torch.ops, library or "aten"), packet), overload)._schema
        places = [one.name for one in schema.arguments]
        parameters = list(inspect.signature(function).parameters.values())
        positional = [one for one in parameters if one.kind is one.POSITIONAL_OR_KEYWORD]
        if all(one.kind is not one.VAR_POSITIONAL for one in parameters):
            assert len(positional) - 1 == len(row.positional) <= len(places), name
