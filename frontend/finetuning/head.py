"""How a language model gets from the input of its output layer to its loss, found out by one short forward pass.

The output layer is made to return known numbers, so the pass needs no weights, and no model has to be listed.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

import torch
from peft.tuners.lora import LoraLayer
from torch import Tensor, nn
from torch.nn import functional

from ..capture.equal_layers import few_layers
from ..capture.substitution import traceable
from ..capture.tracing import quietly_exporting
from ..capture.untouched import untouched

LOSS_FUNCTION = "_loss_function"  # where a model of transformers keeps a `loss_function` that was set
_TOKENS = 8
_TINY, _HUGE = 2.0**-20, 2.0**60  # logits that show the slope at 0, and the cap


@dataclass(frozen=True, slots=True, kw_only=True)
class Head:
    """The loss is the cross entropy of `softcap * tanh(scale * layer(x)[:classes] / softcap)`, and terms that do not
    depend on the logits."""

    classes: int
    scale: float | None
    softcap: float | None
    calls_loss_function: bool  # if so, the model adds its other terms to what that returns; else it has none


def probed_head(model: Any, forward: Callable[[Tensor], Any]) -> Head | None:
    """None if the model's loss has another form. `forward` runs it on tokens that are also its labels."""
    layer = model.get_output_embeddings()
    base = layer.get_base_layer() if isinstance(layer, LoraLayer) else layer
    if not isinstance(base, nn.Linear) or type(base).forward is not nn.Linear.forward:
        return None
    generator = torch.Generator().manual_seed(0)
    classes = base.out_features
    tokens = torch.arange(_TOKENS)[None] % classes
    given = torch.randn(1, _TOKENS, classes, generator=generator) * torch.logspace(-1, 2, _TOKENS)[:, None]
    given[0, -1, 0], given[0, -1, 1 % classes] = _TINY, -_HUGE  # the second is negative, so that it adds no loss
    with few_layers(model), traceable(model), untouched(model), torch.enable_grad(), quietly_exporting():
        try:
            return _probed(model, lambda: forward(tokens), given.requires_grad_(), tokens[0])
        except Exception:  # whatever the model raises: capture reports it, with its line
            return None


def _probed(model: Any, forward: Callable[[], Any], given: Tensor, tokens: Tensor) -> Head | None:
    shapes = list[torch.Size]()
    losses = list[Tensor]()
    own_function = model.loss_function
    marker = torch.zeros((), requires_grad=True)

    def output_layer(hidden: Tensor) -> Tensor:
        shapes.append(hidden.shape[:-1])
        return given.clone()

    def loss_function(*args: Any, **named: Any) -> Tensor:
        losses.append(own_function(*args, **named))
        return marker.clone()

    with (
        replaced(model.get_output_embeddings(), "forward", output_layer),
        replaced(model, LOSS_FUNCTION, loss_function),
    ):
        outputs = forward()
    if shapes != [given.shape[:-1]] or len(losses) > 1:
        return None
    if losses and torch.autograd.grad(outputs.loss, given, allow_unused=True)[0] is not None:
        return None  # another term reads the logits, as a z-loss does
    logits = outputs.logits[0].detach().float()
    loss = (losses[0] if losses else outputs.loss).detach()
    slope, most = (float(f"{one:.7g}") for one in (logits[-1, 0].item() / _TINY, -logits[-1, 1].item()))
    softcap = most if most < math.sqrt(_HUGE) else None
    wanted = given[0, :, : logits.shape[1]].detach() * slope
    wanted = wanted if softcap is None else torch.tanh(wanted / softcap) * softcap
    # The decoders of BART and its kin leave shifting the labels to their caller.
    entropies = functional.cross_entropy(wanted[:-1], tokens[1:]), functional.cross_entropy(wanted, tokens)
    if slope <= 0 or not _close(logits, wanted) or not any(_close(loss, one) for one in entropies):
        return None
    scale = None if math.isclose(slope, 1, rel_tol=1e-6) else slope
    return Head(classes=logits.shape[1], scale=scale, softcap=softcap, calls_loss_function=bool(losses))


def _close(found: Tensor, wanted: Tensor) -> bool:
    return found.shape == wanted.shape and torch.allclose(found, wanted, rtol=1e-5, atol=1e-6)


@contextmanager
def replaced(module: nn.Module, name: str, function: Callable[..., Tensor]) -> Iterator[None]:
    """Only for a moment, so that the model stays an ordinary one for its owner."""
    attributes = vars(module)
    usual = attributes.get(name)
    attributes[name] = function
    try:
        yield
    finally:
        if usual is None:
            del attributes[name]
        else:
            attributes[name] = usual
