"""Infers how a language model computes its loss from its output layer, using one short forward pass.

The output layer is replaced by one that returns known logits. The pass therefore needs no weights, and no list of
supported models is required.
"""

from __future__ import annotations

import math
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn import functional

from .equal_layers import few_layers
from .substitution import traceable
from .tracing import quietly_exporting
from .untouched import preserve_state

LOSS_FUNCTION = "_loss_function"  # The attribute in which a Transformers model stores a custom `loss_function`.
_TOKENS = 8
_TINY = 2.0**-20  # This logit reveals the scale, which is the slope at 0.
_HUGE = 2.0**60  # This logit reveals the soft cap.


@dataclass(frozen=True, slots=True, kw_only=True)
class Head:
    """Describes the transformation between a model's output layer and its loss.

    The loss is the cross entropy of `softcap * tanh(scale * layer(x)[:classes] / softcap)`, plus terms that do not
    depend on the logits.
    """

    classes: int
    scale: float | None
    softcap: float | None
    calls_loss_function: bool
    """Whether the model calls `loss_function` and adds its other terms to the result. If not, it has no others."""


def probe_head(model: Any, forward: Callable[[Tensor], Any]) -> Head | None:
    """Return the model's `Head`, or None if its loss has another form.

    `forward` must run the model on the given tokens, using them as labels too.
    """
    layer = model.get_output_embeddings()
    lora = sys.modules.get("peft.tuners.lora")  # A Trainer does not need PEFT.
    base = layer.get_base_layer() if lora is not None and isinstance(layer, lora.LoraLayer) else layer
    if not isinstance(base, nn.Linear) or type(base).forward is not nn.Linear.forward:
        return None
    generator = torch.Generator().manual_seed(0)
    classes = base.out_features
    tokens = torch.arange(_TOKENS)[None] % classes
    probe_logits = torch.randn(1, _TOKENS, classes, generator=generator) * torch.logspace(-1, 2, _TOKENS)[:, None]
    probe_logits[0, -1, 0] = _TINY
    probe_logits[0, -1, 1 % classes] = -_HUGE  # A negative logit adds no loss.
    with few_layers(model), traceable(model), preserve_state(model), torch.enable_grad(), quietly_exporting():
        try:
            return _run_probe(model, lambda: forward(tokens), probe_logits.requires_grad_(), tokens[0])
        except Exception:  # Capture will report the model's error, with its source line.
            return None


def _run_probe(model: Any, forward: Callable[[], Any], probe_logits: Tensor, tokens: Tensor) -> Head | None:
    shapes = list[torch.Size]()
    losses = list[Tensor]()
    original_loss = model.loss_function
    marker = torch.zeros((), requires_grad=True)

    def output_layer(hidden: Tensor) -> Tensor:
        shapes.append(hidden.shape[:-1])
        return probe_logits.clone()

    def loss_function(*args: Any, **kwargs: Any) -> Tensor:
        losses.append(original_loss(*args, **kwargs))
        return marker.clone()

    with (
        override_attribute(model.get_output_embeddings(), "forward", output_layer),
        override_attribute(model, LOSS_FUNCTION, loss_function),
    ):
        outputs = forward()
    if shapes != [probe_logits.shape[:-1]] or len(losses) > 1:
        return None
    if losses and torch.autograd.grad(outputs.loss, probe_logits, allow_unused=True)[0] is not None:
        return None  # another term reads the logits, as a z-loss does
    logits = outputs.logits[0].detach().float()
    loss = (losses[0] if losses else outputs.loss).detach()
    slope, cap = (float(f"{value:.7g}") for value in (logits[-1, 0].item() / _TINY, -logits[-1, 1].item()))
    softcap = cap if cap < math.sqrt(_HUGE) else None
    expected = probe_logits[0, :, : logits.shape[1]].detach() * slope
    expected = expected if softcap is None else torch.tanh(expected / softcap) * softcap
    # The decoders of BART and related models leave shifting the labels to their caller.
    entropies = functional.cross_entropy(expected[:-1], tokens[1:]), functional.cross_entropy(expected, tokens)
    if slope <= 0 or not _is_close(logits, expected) or not any(_is_close(loss, value) for value in entropies):
        return None
    scale = None if math.isclose(slope, 1, rel_tol=1e-6) else slope
    return Head(classes=logits.shape[1], scale=scale, softcap=softcap, calls_loss_function=bool(losses))


def _is_close(actual: Tensor, expected: Tensor) -> bool:
    return actual.shape == expected.shape and torch.allclose(actual, expected, rtol=1e-5, atol=1e-6)


@contextmanager
def override_attribute(module: nn.Module, name: str, function: Callable[..., Tensor]) -> Iterator[None]:
    """Temporarily override an attribute of a module, so that the user's model is unchanged afterwards."""
    attributes = vars(module)
    original = attributes.get(name)
    attributes[name] = function
    try:
        yield
    finally:
        if original is None:
            del attributes[name]
        else:
            attributes[name] = original
