"""A tiny job of the kind that `cyxnode finetune` orders, written without transformers, which a provider may lack.

It has NF4 weights, LoRA, RMSNorm, rotary positions, packed attention with shared keys, and the fused loss over a row
in which only the answers have labels.
"""

from __future__ import annotations

from collections.abc import Mapping

import torch
from torch import Tensor, nn
from torch.nn import functional

from ...executor.data.columns import Columns
from ...executor.program.fused import IGNORED
from ...executor.program.operators import fused_linear_cross_entropy, fused_packed_attention
from ...prepare.capture.capture import CapturedTraining, capture
from ...prepare.jobs.quantization import mark_nf4, with_quantization
from ...protocol.units import Precision

_VOCABULARY = 256
_WIDTH = 128
_HEAD_WIDTH = 64
_RANK = 8
_SEQUENCE_LENGTHS = 23, 64, 41
_PROMPT_TOKENS = 16


class _QloraLinear(nn.Module):
    def __init__(self, inputs: int, outputs: int, dtype: torch.dtype) -> None:
        super().__init__()
        self.base = nn.Linear(inputs, outputs, bias=False).to(dtype).requires_grad_(False)
        self.down = nn.Linear(inputs, _RANK, bias=False)
        self.up = nn.Linear(_RANK, outputs, bias=False)
        mark_nf4(self.base.weight)

    def forward(self, x: Tensor) -> Tensor:
        total: Tensor = self.base(x) + self.up(self.down(x.float())) * 0.5
        return total.to(x.dtype)


class _Decoder(nn.Module):
    """One layer in the style of Llama. Its forward pass returns the mean loss of the labelled tokens."""

    def __init__(self, dtype: torch.dtype) -> None:
        super().__init__()
        self.embedding = nn.Embedding(_VOCABULARY, _WIDTH)
        self.head = nn.Linear(_WIDTH, _VOCABULARY, bias=False)
        self.norm_weight = nn.Parameter(0.5 + torch.rand(_WIDTH))
        self.to(dtype).requires_grad_(False)
        self.query = _QloraLinear(_WIDTH, _WIDTH, dtype)
        self.key = _QloraLinear(_WIDTH, _HEAD_WIDTH, dtype)
        self.value = _QloraLinear(_WIDTH, _HEAD_WIDTH, dtype)
        self.gate = _QloraLinear(_WIDTH, _WIDTH, dtype)
        self.up = _QloraLinear(_WIDTH, _WIDTH, dtype)

    def forward(self, batch: Mapping[str, Tensor]) -> Tensor:
        x = self.embedding(batch["input_ids"])
        x = x + self._attention(self._norm(x), batch["position_ids"])
        hidden = self._norm(x)
        x = x + functional.silu(self.gate(hidden)) * self.up(hidden)
        target = functional.pad(batch["labels"][:, 1:], (0, 1), value=IGNORED).flatten()
        total: Tensor = fused_linear_cross_entropy([self._norm(x).flatten(0, 1)], [self.head.weight], target)
        return total / (target != IGNORED).sum()

    def _norm(self, x: Tensor) -> Tensor:
        wide = x.float()
        return self.norm_weight * (wide * (wide.pow(2).mean(-1, keepdim=True) + 1e-5).rsqrt()).to(x.dtype)

    def _attention(self, x: Tensor, positions: Tensor) -> Tensor:
        query, key, value = (
            layer(x).unflatten(-1, (-1, _HEAD_WIDTH)).transpose(1, 2) for layer in (self.query, self.key, self.value)
        )
        angles = positions[:, None, :, None] * (torch.arange(_HEAD_WIDTH // 2) / -4).exp()
        attended: Tensor = fused_packed_attention(
            _apply_rotary(query, angles),
            _apply_rotary(key, angles),
            value,
            positions,
            sequences=len(_SEQUENCE_LENGTHS) + 1,  # Real packed rows also have unused sequence slots.
            window=max(_SEQUENCE_LENGTHS),
        )
        return attended.flatten(2)


def _apply_rotary(x: Tensor, angles: Tensor) -> Tensor:
    first, second = x.chunk(2, -1)
    cos = angles.cos().to(x.dtype)
    sin = angles.sin().to(x.dtype)
    return torch.cat([first * cos - second * sin, second * cos + first * sin], -1)


def capture_qlora(precision: Precision, steps: int) -> tuple[CapturedTraining, Columns]:
    """Return the captured model and one packed row for each step, both drawn from PyTorch's generator."""
    positions = torch.cat([torch.arange(length) for length in _SEQUENCE_LENGTHS]).repeat(steps, 1)
    tokens = torch.randint(_VOCABULARY, positions.shape)
    labels = tokens.masked_fill(positions < _PROMPT_TOKENS, IGNORED)
    columns = {"input_ids": tokens, "labels": labels, "position_ids": positions}
    model = _Decoder(torch.bfloat16 if precision == "bf16" else torch.float32)
    first_batch = {name: column[:1] for name, column in columns.items()}
    captured = capture(model, lambda module, batch: module(batch), first_batch, precision=precision)
    return with_quantization(captured), Columns({name: column.numpy() for name, column in columns.items()})
