"""The registry of architectures. Each entry is a function that returns a module, its loss and a first batch."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from torch import Tensor, nn

Example = tuple[nn.Module, Callable[..., Any], Any]
"""The arguments of `capture`: a module, a loss function and a batch."""
Maker = Callable[[], Example]
ARCHITECTURES: dict[str, Maker] = {}
"""The architectures as their authors would write them."""
CHANGED: dict[str, Maker] = {}
"""The variants of refused architectures, with the change that the error message suggests."""


def architecture(maker: Maker) -> Maker:
    """Register an architecture under the name of its function."""
    ARCHITECTURES[maker.__name__] = maker
    return maker


def changed(maker: Maker) -> Maker:
    """Register the variant of a refused architecture. Its function has the architecture's name plus `_changed`."""
    CHANGED[maker.__name__.removesuffix("_changed")] = maker
    return maker


def loss_on_output(loss: Callable[[Tensor, dict[str, Tensor]], Tensor]) -> Callable[..., Tensor]:
    """Return a loss function that passes the column `x` to the module, and its output and the batch to `loss`."""
    return lambda module, batch: loss(module(batch["x"]), batch)
