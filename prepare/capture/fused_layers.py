"""Replaces the layers of a Transformers model that cannot be captured: experts, linear attention and LongRoPE.

Attention with sinks is replaced too, because it would hold all scores in memory.
The model computes the same function afterwards, and keeps the names of its weights.
"""

from __future__ import annotations

import sys
from copy import copy
from types import MethodType
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn import functional

from ...executor.program.operators import fused_expert_linear, fused_gated_delta_rule

_DELTA_NETS = ("Qwen3_5GatedDeltaNet", "Qwen3_5MoeGatedDeltaNet")
_SINK_WIDTH = 8  # Fused attention kernels need a head width that is a multiple of this.


def fuse_layers(model: nn.Module) -> None:
    """Replace the `forward` of every such layer in place. Other layers are not changed."""
    for module in model.modules():
        if is_experts(module):
            module.forward = MethodType(_experts, module)
        elif type(module).__name__ in _DELTA_NETS:
            module.forward = MethodType(_delta_net, module)
        elif type(module).__name__ == "GptOssAttention":
            module.forward = MethodType(_sink_attention, module)
        elif getattr(module, "rope_type", None) == "longrope" and "inv_freq" in module._buffers:
            module.forward = MethodType(_long_rope, module)


def has_fused_layers(model: nn.Module) -> bool:
    """Return whether `fuse_layers` has replaced any layer of the model."""
    return any(getattr(module.forward, "__module__", None) == __name__ for module in model.modules())


def is_experts(module: nn.Module) -> bool:
    """Return whether a module holds one layer's experts in the standard Transformers layout."""
    flags = vars(module)
    return "has_gate" in flags and "is_transposed" in flags and not flags.get("has_post_expert_norm")


def _long_rope(self: Any, *args: Any, **kwargs: Any) -> Any:
    """Run LongRoPE on a copy of the module, so that its cached frequencies do not become training state."""
    scratch = copy(self)
    scratch._buffers = self._buffers | {"inv_freq": self.inv_freq.clone()}
    return type(self).forward(scratch, *args, **kwargs)


def _sink_attention(
    self: Any, hidden_states: Tensor, position_embeddings: Any, attention_mask: Any, **kwargs: Any
) -> Any:
    """Run attention with sinks as `scaled_dot_product_attention`, which nodes compute without holding all scores.

    The sink becomes one more key, with a value of zero. Its score comes from an extra dimension of the queries.
    """
    cache = kwargs.get("cache", kwargs.get("past_key_values"))
    is_generating = cache is not None and not self.training and not torch.is_grad_enabled()
    is_additive = (
        isinstance(attention_mask, Tensor) and attention_mask.dim() == 4 and attention_mask.is_floating_point()
    )
    if is_generating or not is_additive:
        return type(self).forward(self, hidden_states, position_embeddings, attention_mask, **kwargs)
    rows, tokens, _ = hidden_states.shape
    query, key, value = (
        projection(hidden_states).view(rows, tokens, -1, self.head_dim).transpose(1, 2)
        for projection in (self.q_proj, self.k_proj, self.v_proj)
    )
    query, key = sys.modules[type(self).__module__].apply_rotary_pos_emb(query, key, *position_embeddings)
    if cache is not None:
        key, value = cache.update(key, value, self.layer_idx)

    sinks = (self.sinks / (self.scaling * _SINK_WIDTH)).to(query.dtype)
    query = torch.cat([query, sinks.view(1, -1, 1, 1).expand(rows, -1, tokens, _SINK_WIDTH)], -1)
    sink_key = functional.pad(key.new_ones(rows, key.shape[1], 1, _SINK_WIDTH), (self.head_dim, 0))
    key = torch.cat([functional.pad(key, (0, _SINK_WIDTH)), sink_key], 2)
    value = functional.pad(value, (0, _SINK_WIDTH, 0, 1))
    mask = functional.pad(attention_mask, (0, 1)).to(query.dtype)
    dropout = self.attention_dropout if self.training else 0.0
    output = functional.scaled_dot_product_attention(
        query, key, value, mask, dropout, scale=self.scaling, enable_gqa=True
    )
    return self.o_proj(output[..., : self.head_dim].transpose(1, 2).reshape(rows, tokens, -1)), None


def _experts(self: Any, hidden_states: Tensor, top_k_index: Tensor, top_k_weights: Tensor) -> Tensor:
    (tokens, top_k) = top_k_index.shape
    experts = top_k_index.reshape(-1)

    def project(rows: Tensor, name: str) -> Tensor:
        weight = getattr(self, name)
        result: Tensor = fused_expert_linear(rows, weight.mT if self.is_transposed else weight, experts)
        return result + getattr(self, f"{name}_bias")[experts] if self.has_bias else result

    rows = hidden_states[:, None].expand(-1, top_k, -1).reshape(tokens * top_k, -1)
    inner = self._apply_gate(project(rows, "gate_up_proj")) if self.has_gate else self.act_fn(project(rows, "up_proj"))
    results = project(inner, "down_proj")
    return (results.view(tokens, top_k, -1) * top_k_weights[..., None]).sum(1).to(hidden_states.dtype)


def _delta_net(self: Any, hidden_states: Tensor, attention_mask: Tensor | None = None, **kwargs: Any) -> Tensor:
    """Run a gated delta net whose convolution and state reset at each position 0, so that rows can be packed."""
    caches = (kwargs.get("cache"), kwargs.get("cache_params"))
    if not self.training and not torch.is_grad_enabled() and any(cache is not None for cache in caches):  # generation
        original_output: Tensor = type(self).forward(self, hidden_states, attention_mask=attention_mask, **kwargs)
        return original_output
    rows, tokens, _ = hidden_states.shape
    positions = torch.arange(tokens, device=hidden_states.device).expand(rows, tokens)
    if "packed" in kwargs:  # as `ModelLoss` passes them
        positions = kwargs["packed"][0]
    elif (sequence_ids := kwargs.get("seq_idx")) is not None:  # as the collators of TRL and Transformers pass them
        positions = _capped_positions(sequence_ids, max(1, self.conv_kernel_size - 1))
    if attention_mask is not None:
        hidden_states = (hidden_states * attention_mask[:, :, None]).to(hidden_states.dtype)

    projected = self.in_proj_qkv(hidden_states)
    taps = self.conv1d.weight[:, 0].float().unbind(1)
    mixed = projected * taps[-1]
    for lag in range(1, min(len(taps), tokens)):
        earlier = functional.pad(projected[:, :-lag], (0, 0, lag, 0)).masked_fill(positions[..., None] < lag, 0)
        mixed = mixed + earlier * taps[-1 - lag]
    query, key, value = torch.split(functional.silu(mixed), [self.key_dim, self.key_dim, self.value_dim], -1)

    def normalized(x: Tensor) -> Tensor:
        x = x.reshape(rows, tokens, self.num_k_heads, -1).transpose(1, 2)
        x = x * (x.square().sum(-1, keepdim=True) + 1e-6).rsqrt()
        return x.repeat_interleave(self.num_v_heads // self.num_k_heads, 1)

    decay = -self.A_log.float().exp() * functional.softplus(self.in_proj_a(hidden_states).float() + self.dt_bias)
    result = fused_gated_delta_rule(
        normalized(query) * self.head_k_dim**-0.5,
        normalized(key),
        value.reshape(rows, tokens, self.num_v_heads, -1).transpose(1, 2),
        decay.mT,
        self.in_proj_b(hidden_states).float().sigmoid().mT,
        positions,
    )
    result = result.transpose(1, 2).reshape(-1, self.head_v_dim).to(hidden_states.dtype)
    gate = self.in_proj_z(hidden_states).reshape(-1, self.head_v_dim)
    output: Tensor = self.out_proj(self.norm(result, gate).reshape(rows, tokens, -1))
    return output


def _capped_positions(sequence_ids: Tensor, limit: int) -> Tensor:
    """Return each token's position within its sequence, or `limit` if that is less."""
    earlier_ids = functional.pad(sequence_ids, (limit, 0), value=-1)
    tokens = sequence_ids.shape[1]
    return torch.stack([earlier_ids[:, start : start + tokens] == sequence_ids for start in range(limit)]).sum(0)
