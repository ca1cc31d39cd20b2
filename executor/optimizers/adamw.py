"""The AdamW optimizer."""

from __future__ import annotations

from dataclasses import dataclass

from .adam import Adam


@dataclass(frozen=True, slots=True)
class AdamW(Adam):
    """Adam with decoupled weight decay, which is applied to the weights instead of the gradient."""

    torch_class_name = "AdamW"
    decoupled = True
