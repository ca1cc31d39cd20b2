"""Resolves operator names to ATen functions or to our fused operators (see `fused.py`).

Importing this defines the fused ones as `torch.ops.cyxnode.*`. Capture records such a call as one operation, whereas
autograd and a juror's noise see the ATen operations within it.
"""

from __future__ import annotations

import operator
from collections.abc import Callable
from typing import Any

import torch
from torch._subclasses.fake_tensor import FakeTensor
from torch.utils._pytree import tree_leaves

from . import expert_linear, gated_delta_rule, linear_cross_entropy, packed_attention

Function = Callable[..., Any]
_LIBRARY = torch.library.Library("cyxnode", "DEF")  # type: ignore[no-untyped-call]
_FUSED: dict[str, Function] = {}


def function_of(name: str) -> Function:
    """Return the function that implements an operator from `operations.tsv`."""
    if name in _FUSED:
        return _FUSED[name]
    packet, _, overload = name.partition(".")
    function: Function = getattr(getattr(torch.ops.aten, packet), overload) if overload else operator.getitem
    return function


def _define(function: Function, shapes_only: Function, schema: str) -> Function:
    def call(*args: Any, **kwargs: Any) -> Any:
        fake = any(isinstance(argument, FakeTensor) for argument in tree_leaves(args))
        return (shapes_only if fake else function)(*args, **kwargs)

    name = function.__name__
    _LIBRARY.define(name + schema)  # type: ignore[no-untyped-call]
    _LIBRARY.impl(name, call, "CompositeImplicitAutograd")  # type: ignore[no-untyped-call]
    _FUSED[f"cyxnode::{name}.default"] = function
    overload: Function = getattr(torch.ops.cyxnode, name).default
    return overload


fused_linear_cross_entropy = _define(
    linear_cross_entropy.linear_cross_entropy,
    linear_cross_entropy.shapes_only,
    "(Tensor[] inputs, Tensor[] weights, Tensor target, *, float? scale=None, float? softcap=None, "
    "bool per_token=False) -> Tensor",
)
fused_packed_attention = _define(
    packed_attention.packed_attention,
    packed_attention.shapes_only,
    "(Tensor query, Tensor key, Tensor value, Tensor positions, *, int sequences, float? scale=None, "
    "int? window=None, float? softcap=None, float dropout=0.0) -> Tensor",
)
fused_expert_linear = _define(
    expert_linear.expert_linear, expert_linear.shapes_only, "(Tensor input, Tensor weight, Tensor experts) -> Tensor"
)
fused_gated_delta_rule = _define(
    gated_delta_rule.gated_delta_rule,
    gated_delta_rule.shapes_only,
    "(Tensor query, Tensor key, Tensor value, Tensor decay, Tensor beta, Tensor positions) -> Tensor",
)
