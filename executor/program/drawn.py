"""The random operations of a program, drawn from the protocol's own generator: every make of machine draws alike.

Where torch has chance inside a larger operation (attention, stacked recurrent layers), that is taken apart: chance
comes from here, the rest stays torch's. Each function takes the arguments of the overload that it stands for.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import torch
from torch import Tensor
from torch.nn import functional

from .blockwise_attention import Scoring, attention, blockwise_attention, is_large, masked_softmax
from .draws import CPU, RandomStream
from .fused import DROPOUT_MAX, PACKED_ATTENTION
from .packed_attention import packed_attention

_ALPHA = 1.7580993408473766
"""What SELU tends to for very negative numbers, with its sign changed: alpha dropout sets units to that."""


def _mask(draws: RandomStream, x: Tensor, shape: Sequence[int], dropped: float) -> Tensor:
    return draws.mask(shape, dropped, x.device).to(x.dtype)


def _dropout(draws: RandomStream, x: Tensor, p: float, train: bool) -> Tensor:
    if not train or p == 0:
        return x
    return draws.dropout(x, p) if p < 1 else torch.zeros_like(x)


def _dropout_(draws: RandomStream, x: Tensor, p: float, train: bool) -> Tensor:
    return x if not train or p == 0 else x.mul_(_mask(draws, x, x.shape, p)) if p < 1 else x.zero_()


def _feature_dropout(draws: RandomStream, x: Tensor, p: float, train: bool) -> Tensor:
    if not train or p == 0:
        return x
    shape = (*x.shape[:2], *[1] * (x.dim() - 2))
    return x * _mask(draws, x, shape, p) if p < 1 else torch.zeros_like(x)


def _alpha_dropout(draws: RandomStream, x: Tensor, p: float, train: bool) -> Tensor:
    if not train or p == 0:
        return x
    if p == 1:
        return torch.zeros_like(x)
    scale = 1 / math.sqrt((_ALPHA * _ALPHA * p + 1) * (1 - p))
    kept = _mask(draws, x, x.shape, p) * (1 - p)
    return x * (kept * scale) + (kept - 1) * (_ALPHA * scale) + _ALPHA * scale * p


def _rand(draws: RandomStream, size: Sequence[int], *, dtype: Any = None, device: Any = None) -> Tensor:
    return draws.share(size, device or CPU).to(dtype or torch.float32)


def _randn(draws: RandomStream, size: Sequence[int], *, dtype: Any = None, device: Any = None) -> Tensor:
    return draws.normal(size, device or CPU).to(dtype or torch.float32)


def _rand_like(draws: RandomStream, x: Tensor, **options: Any) -> Tensor:
    return draws.share(x.shape, x.device).to(options.get("dtype") or x.dtype)


def _randn_like(draws: RandomStream, x: Tensor, **options: Any) -> Tensor:
    return draws.normal(x.shape, x.device).to(options.get("dtype") or x.dtype)


def _randint(
    draws: RandomStream, low: int, high: int, size: Sequence[int], *, dtype: Any = None, device: Any = None
) -> Tensor:
    return draws.integers(low, high, size, device or CPU).to(dtype or torch.int64)


def _randint_like(draws: RandomStream, x: Tensor, low: int, high: int, **options: Any) -> Tensor:
    return draws.integers(low, high, x.shape, x.device).to(options.get("dtype") or x.dtype)


def _randperm(draws: RandomStream, n: int, *, dtype: Any = None, device: Any = None) -> Tensor:
    return draws.permutation(n, device or CPU).to(dtype or torch.int64)


def _bernoulli(draws: RandomStream, p: Tensor) -> Tensor:
    return (draws.share(p.shape, p.device) < p).to(p.dtype)


def _bernoulli_(draws: RandomStream, x: Tensor, p: Tensor | float = 0.5) -> Tensor:
    return x.copy_(draws.share(x.shape, x.device) < p)


def _normal(draws: RandomStream, mean: Tensor | float, spread: Tensor | float = 1.0) -> Tensor:
    both = mean + spread
    assert isinstance(both, Tensor)
    return mean + spread * draws.normal(both.shape, both.device).to(both.dtype)


def _normal_(draws: RandomStream, x: Tensor, mean: float = 0.0, spread: float = 1.0) -> Tensor:
    return x.copy_(mean + spread * draws.normal(x.shape, x.device))


def _uniform_(draws: RandomStream, x: Tensor, low: float = 0.0, high: float = 1.0) -> Tensor:
    return x.copy_(low + (high - low) * draws.share(x.shape, x.device))


def _multinomial(draws: RandomStream, weights: Tensor, count: int, replacement: bool = False) -> Tensor:
    """Whoever comes first of those that wait for exponential times, each as fast as its weight."""
    shape = (*weights.shape[:-1], count, weights.shape[-1]) if replacement else weights.shape
    speeds = weights.unsqueeze(-2) if replacement else weights
    first = speeds / -torch.log1p(-draws.share(shape, weights.device)).to(weights.dtype).clamp(max=-1e-9)
    return first.argmax(-1) if replacement else first.topk(count).indices


def _exponential_(draws: RandomStream, x: Tensor, rate: float = 1.0) -> Tensor:
    return x.copy_(-torch.log1p(-draws.share(x.shape, x.device)) / rate)


def _in_place(function: Callable[..., Tensor]) -> Callable[..., Tensor]:
    """The overload that writes its result over the operand."""
    return lambda draws, x, *args: x.copy_(function(draws, x, *args))


def _rrelu(
    draws: RandomStream,
    x: Tensor,
    lower: float = 1 / 8,
    upper: float = 1 / 3,
    training: bool = False,
    generator: None = None,
) -> Tensor:
    if not training:
        return functional.leaky_relu(x, (lower + upper) / 2)
    slopes = lower + (upper - lower) * draws.share(x.shape, x.device).to(x.dtype)
    return torch.where(x < 0, x * slopes, x)


def _attention(
    draws: RandomStream,
    query: Tensor,
    key: Tensor,
    value: Tensor,
    attn_mask: Tensor | None = None,
    dropout_p: float = 0.0,
    is_causal: bool = False,
    *,
    scale: float | None = None,
    enable_gqa: bool = False,
) -> Tensor:
    scoring = Scoring(scale, is_causal, dropout=dropout_p)
    if dropout_p == 0:
        return attention(query, key, value, attn_mask, scoring, grouped=enable_gqa)
    if 0 < dropout_p <= DROPOUT_MAX and is_large(query, key, value, attn_mask, scoring, grouped=enable_gqa):
        return blockwise_attention(query, key, value, scoring, mask=attn_mask, draws=draws)
    if enable_gqa:
        groups = query.shape[-3] // key.shape[-3]
        key = key.repeat_interleave(groups, -3)
        value = value.repeat_interleave(groups, -3)
    scores = query @ key.transpose(-2, -1) * (1 / math.sqrt(query.shape[-1]) if scale is None else scale)
    if is_causal:
        attn_mask = torch.ones(scores.shape[-2:], dtype=torch.bool, device=scores.device).tril()
    return _dropout(draws, masked_softmax(scores, attn_mask), dropout_p, True) @ value


def _recurrent(name: str) -> Callable[..., tuple[Tensor, ...]]:
    """Stacked layers with dropout between them: each layer by itself, then its mask."""
    call = getattr(torch.ops.aten, name).input
    single = name != "lstm"

    def run(
        draws: RandomStream,
        x: Tensor,
        hidden: Any,
        weights: Sequence[Tensor],
        biases: bool,
        layers: int,
        dropout: float,
        train: bool,
        both_ways: bool,
        batch_first: bool,
    ) -> tuple[Tensor, ...]:
        # cuDNN has no backward pass outside training mode, which without dropout computes the same
        options = (0.0, train or (x.device != CPU and torch.is_grad_enabled()), both_ways, batch_first)
        if not train or dropout == 0 or layers < 2:
            return tuple(call(x, hidden, weights, biases, layers, *options))
        ways = 1 + both_ways
        states = [hidden] if single else list(hidden)
        each = ways * (4 if biases else 2)
        ends = []
        for layer in range(layers):
            begin = [state[ways * layer : ways * (layer + 1)] for state in states]
            own = weights[each * layer : each * (layer + 1)]
            x, *end = call(x, begin[0] if single else begin, own, biases, 1, *options)
            ends.append(end)
            if layer < layers - 1:
                x = _dropout(draws, x, dropout, True)
        return x, *(torch.cat(parts) for parts in zip(*ends, strict=True))

    return run


DRAWN: Mapping[str, Callable[..., Any]] = {
    PACKED_ATTENTION: lambda draws, *args, **named: packed_attention(*args, **named, draws=draws),
    "alpha_dropout.default": _alpha_dropout,
    "bernoulli.default": _bernoulli,
    "bernoulli_.Tensor": _bernoulli_,
    "bernoulli_.float": _bernoulli_,
    "dropout.default": _dropout,
    "dropout_.default": _dropout_,
    "exponential_.default": _exponential_,
    "feature_dropout.default": _feature_dropout,
    "feature_dropout_.default": _in_place(_feature_dropout),
    "gru.input": _recurrent("gru"),
    "lstm.input": _recurrent("lstm"),
    "multinomial.default": _multinomial,
    "normal.Tensor_Tensor": _normal,
    "normal.Tensor_float": _normal,
    "normal.float_Tensor": _normal,
    "normal_.default": _normal_,
    "rand.default": _rand,
    "rand_like.default": _rand_like,
    "randint.default": lambda draws, high, size, **options: _randint(draws, 0, high, size, **options),
    "randint.low": _randint,
    "randint_like.default": lambda draws, x, high, **options: _randint_like(draws, x, 0, high, **options),
    "randint_like.low_dtype": lambda draws, x, low, high, **options: _randint_like(draws, x, low, high, **options),
    "randn.default": _randn,
    "randn_like.default": _randn_like,
    "randperm.default": _randperm,
    "rnn_relu.input": _recurrent("rnn_relu"),
    "rnn_tanh.input": _recurrent("rnn_tanh"),
    "rrelu.default": _rrelu,
    "rrelu_.default": _in_place(_rrelu),
    "scaled_dot_product_attention.default": _attention,
    "uniform_.default": _uniform_,
}
"""By the name of the operation; each takes the draws first."""
