"""PyTorch's random operators, reimplemented on `RandomStream` so that all hardware draws the same numbers.

Operators with built-in dropout (attention and stacked recurrent layers) are decomposed, so that only their random part
is replaced. Each function takes a stream, followed by the arguments of the ATen overload that it replaces.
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
"""The magnitude of SELU's negative saturation value, to which alpha dropout sets dropped units."""


def _mask(rng: RandomStream, x: Tensor, shape: Sequence[int], p: float) -> Tensor:
    return rng.mask(shape, p, x.device).to(x.dtype)


def _dropout(rng: RandomStream, x: Tensor, p: float, train: bool) -> Tensor:
    if not train or p == 0:
        return x
    return rng.dropout(x, p) if p < 1 else torch.zeros_like(x)


def _dropout_(rng: RandomStream, x: Tensor, p: float, train: bool) -> Tensor:
    if not train or p == 0:
        return x
    return x.mul_(_mask(rng, x, x.shape, p)) if p < 1 else x.zero_()


def _feature_dropout(rng: RandomStream, x: Tensor, p: float, train: bool) -> Tensor:
    if not train or p == 0:
        return x
    shape = (*x.shape[:2], *[1] * (x.dim() - 2))
    return x * _mask(rng, x, shape, p) if p < 1 else torch.zeros_like(x)


def _alpha_dropout(rng: RandomStream, x: Tensor, p: float, train: bool) -> Tensor:
    if not train or p == 0:
        return x
    if p == 1:
        return torch.zeros_like(x)
    scale = 1 / math.sqrt((_ALPHA * _ALPHA * p + 1) * (1 - p))
    keep_mask = _mask(rng, x, x.shape, p) * (1 - p)
    return x * (keep_mask * scale) + (keep_mask - 1) * (_ALPHA * scale) + _ALPHA * scale * p


def _rand(rng: RandomStream, size: Sequence[int], *, dtype: Any = None, device: Any = None) -> Tensor:
    return rng.uniform(size, device or CPU).to(dtype or torch.float32)


def _randn(rng: RandomStream, size: Sequence[int], *, dtype: Any = None, device: Any = None) -> Tensor:
    return rng.normal(size, device or CPU).to(dtype or torch.float32)


def _rand_like(rng: RandomStream, x: Tensor, **options: Any) -> Tensor:
    return rng.uniform(x.shape, x.device).to(options.get("dtype") or x.dtype)


def _randn_like(rng: RandomStream, x: Tensor, **options: Any) -> Tensor:
    return rng.normal(x.shape, x.device).to(options.get("dtype") or x.dtype)


def _randint(
    rng: RandomStream, low: int, high: int, size: Sequence[int], *, dtype: Any = None, device: Any = None
) -> Tensor:
    return rng.integers(low, high, size, device or CPU).to(dtype or torch.int64)


def _randint_like(rng: RandomStream, x: Tensor, low: int, high: int, **options: Any) -> Tensor:
    return rng.integers(low, high, x.shape, x.device).to(options.get("dtype") or x.dtype)


def _randperm(rng: RandomStream, n: int, *, dtype: Any = None, device: Any = None) -> Tensor:
    return rng.permutation(n, device or CPU).to(dtype or torch.int64)


def _bernoulli(rng: RandomStream, p: Tensor) -> Tensor:
    return (rng.uniform(p.shape, p.device) < p).to(p.dtype)


def _bernoulli_(rng: RandomStream, x: Tensor, p: Tensor | float = 0.5) -> Tensor:
    return x.copy_(rng.uniform(x.shape, x.device) < p)


def _normal(rng: RandomStream, mean: Tensor | float, std: Tensor | float = 1.0) -> Tensor:
    broadcast = mean + std
    assert isinstance(broadcast, Tensor)
    return mean + std * rng.normal(broadcast.shape, broadcast.device).to(broadcast.dtype)


def _normal_(rng: RandomStream, x: Tensor, mean: float = 0.0, std: float = 1.0) -> Tensor:
    return x.copy_(mean + std * rng.normal(x.shape, x.device))


def _uniform_(rng: RandomStream, x: Tensor, low: float = 0.0, high: float = 1.0) -> Tensor:
    return x.copy_(low + (high - low) * rng.uniform(x.shape, x.device))


def _multinomial(rng: RandomStream, weights: Tensor, count: int, replacement: bool = False) -> Tensor:
    """Sample by an exponential race: divide each weight by an exponential variate and take the largest."""
    shape = (*weights.shape[:-1], count, weights.shape[-1]) if replacement else weights.shape
    rates = weights.unsqueeze(-2) if replacement else weights
    scores = rates / -torch.log1p(-rng.uniform(shape, weights.device)).to(weights.dtype).clamp(max=-1e-9)
    return scores.argmax(-1) if replacement else scores.topk(count).indices


def _exponential_(rng: RandomStream, x: Tensor, rate: float = 1.0) -> Tensor:
    return x.copy_(-torch.log1p(-rng.uniform(x.shape, x.device)) / rate)


def _in_place(function: Callable[..., Tensor]) -> Callable[..., Tensor]:
    """Build the in-place overload of `function`."""
    return lambda rng, x, *args: x.copy_(function(rng, x, *args))


def _rrelu(
    rng: RandomStream,
    x: Tensor,
    lower: float = 1 / 8,
    upper: float = 1 / 3,
    training: bool = False,
    generator: None = None,
) -> Tensor:
    if not training:
        return functional.leaky_relu(x, (lower + upper) / 2)
    slopes = lower + (upper - lower) * rng.uniform(x.shape, x.device).to(x.dtype)
    return torch.where(x < 0, x * slopes, x)


def _attention(
    rng: RandomStream,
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
        return blockwise_attention(query, key, value, scoring, mask=attn_mask, draws=rng)
    if enable_gqa:
        groups = query.shape[-3] // key.shape[-3]
        key = key.repeat_interleave(groups, -3)
        value = value.repeat_interleave(groups, -3)
    scores = query @ key.transpose(-2, -1) * (1 / math.sqrt(query.shape[-1]) if scale is None else scale)
    if is_causal:
        attn_mask = torch.ones(scores.shape[-2:], dtype=torch.bool, device=scores.device).tril()
    return _dropout(rng, masked_softmax(scores, attn_mask), dropout_p, True) @ value


def _recurrent(name: str) -> Callable[..., tuple[Tensor, ...]]:
    """Build a stacked recurrent operator that runs one layer at a time, with our dropout in between."""
    call = getattr(torch.ops.aten, name).input
    has_one_state = name != "lstm"

    def run(
        rng: RandomStream,
        x: Tensor,
        hidden: Any,
        weights: Sequence[Tensor],
        biases: bool,
        layers: int,
        dropout: float,
        train: bool,
        bidirectional: bool,
        batch_first: bool,
    ) -> tuple[Tensor, ...]:
        # cuDNN has a backward pass only in training mode, which gives the same result without dropout.
        options = (0.0, train or (x.device != CPU and torch.is_grad_enabled()), bidirectional, batch_first)
        if not train or dropout == 0 or layers < 2:
            return tuple(call(x, hidden, weights, biases, layers, *options))
        directions = 1 + bidirectional
        states = [hidden] if has_one_state else list(hidden)
        weights_per_layer = len(weights) // layers
        final_states = []
        for layer in range(layers):
            initial_state = [state[directions * layer : directions * (layer + 1)] for state in states]
            layer_weights = weights[weights_per_layer * layer : weights_per_layer * (layer + 1)]
            x, *final_state = call(
                x, initial_state[0] if has_one_state else initial_state, layer_weights, biases, 1, *options
            )
            final_states.append(final_state)
            if layer < layers - 1:
                x = _dropout(rng, x, dropout, True)
        return x, *(torch.cat(parts) for parts in zip(*final_states, strict=True))

    return run


RANDOM_OPERATORS: Mapping[str, Callable[..., Any]] = {
    PACKED_ATTENTION: lambda draws, *args, **kwargs: packed_attention(*args, **kwargs, draws=draws),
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
"""The replacement for each random operator, by name. Each takes a `RandomStream` as its first argument."""
