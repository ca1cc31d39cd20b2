"""The loss of a causal language model of transformers, with our operators for its attention and its head."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

import torch
from peft.tuners.lora import LoraLayer
from torch import Tensor
from torch.nn import functional
from transformers import AttentionInterface

from ...executor.program.fused import IGNORED
from ...executor.program.operators import fused_linear_cross_entropy, fused_packed_attention
from ..jobs.class_loss import ITEMS
from .families import Family
from .rows import NOT_PADDING, POSITIONS

_ATTENTION = "cyxnode_packed"  # transformers builds no mask for an implementation that has no function for masks


@dataclass(frozen=True, slots=True)
class PackedLoss:
    """A step on the rows of `rows.py`: the mean over their labelled tokens, as the model itself computes it."""

    family: Family
    sequences: int  # of a row, at most
    longest: int  # tokens of a conversation

    def __call__(self, module: Any, batch: Mapping[str, Tensor]) -> dict[str, Tensor]:
        model, positions = module.get_base_model(), batch[POSITIONS]
        with _packed_attention(model.config.get_text_config()):
            outputs = model.base_model(
                input_ids=batch["input_ids"],
                position_ids=positions,
                use_cache=False,
                packed=(positions, self.sequences, self.longest),
            )
        target = functional.pad(batch["labels"][:, 1:], (0, 1), value=IGNORED).flatten()
        inputs, weights = _terms(model.get_output_embeddings(), outputs.last_hidden_state.flatten(0, 1))
        total = fused_linear_cross_entropy(
            inputs, weights, target, scale=self.family.logit_scale, softcap=self.family.logit_softcap
        )
        items = (target != IGNORED).sum()
        loss = total / items.clamp(min=1)
        if self.family.balances_experts:
            balancing = sys.modules[type(model).__module__].load_balancing_loss_func
            imbalance = balancing(
                outputs.router_logits, model.num_experts, model.num_experts_per_tok, batch[NOT_PADDING]
            )
            loss = loss + model.router_aux_loss_coef * imbalance
        return {"loss": loss, ITEMS: items}


def _terms(head: Any, hidden: Tensor) -> tuple[list[Tensor], list[Tensor]]:
    """Inputs and weights whose products add up to the head's output."""
    base = head.get_base_layer() if isinstance(head, LoraLayer) else head
    inputs, weights = [hidden], [base.weight]
    if base.bias is not None:
        inputs.append(torch.ones_like(hidden[:, :1]))
        weights.append(base.bias[:, None])
    for name in head.active_adapters if isinstance(head, LoraLayer) else ():
        down = head.lora_A[name]
        low = down(head.lora_dropout[name](hidden.to(down.weight.dtype))) * head.scaling[name]
        inputs.append(low.to(hidden.dtype))
        weights.append(head.lora_B[name].weight)
    return inputs, weights


@contextmanager
def _packed_attention(config: Any) -> Iterator[None]:
    """Only for a moment, so that the model stays an ordinary one for its owner."""
    usual = config._attn_implementation
    config._attn_implementation = _ATTENTION
    try:
        yield
    finally:
        config._attn_implementation = usual


def _attention(
    module: Any,
    query: Tensor,
    key: Tensor,
    value: Tensor,
    attention_mask: None,
    *,
    packed: tuple[Tensor, int, int],
    dropout: float = 0.0,
    scaling: float | None = None,
    sliding_window: int | None = None,
    softcap: float | None = None,
    **_: Any,
) -> tuple[Tensor, None]:
    positions, sequences, longest = packed
    window = min(sliding_window or longest, longest)  # tells nodes that a wide row costs no more than its parts
    if not dropout:
        dtype = value.dtype  # a rotary embedding in float32 may have widened the others
        mixed = fused_packed_attention(
            query.to(dtype), key.to(dtype), value, positions,
            sequences=sequences, scale=scaling, window=window, softcap=softcap,
        )  # fmt: skip
        return mixed, None
    # No fused kernel draws the protocol's random numbers, so attention with dropout holds its matrix.
    sequence, place = (positions == 0).cumsum(1), torch.arange(positions.shape[1], device=positions.device)
    behind = place[:, None] - place
    seen = (sequence[:, :, None] == sequence[:, None]) & (behind >= 0) & (behind < window)
    key, value = (one.repeat_interleave(query.shape[1] // one.shape[1], 1) for one in (key, value))
    scores = query @ key.transpose(2, 3) * (scaling or query.shape[3] ** -0.5)
    scores = scores if softcap is None else torch.tanh(scores / softcap) * softcap
    shares = scores.masked_fill(~seen[:, None], -torch.inf).softmax(-1, dtype=torch.float32).to(value.dtype)
    return (functional.dropout(shares, dropout) @ value).transpose(1, 2).contiguous(), None


AttentionInterface.register(_ATTENTION, _attention)
