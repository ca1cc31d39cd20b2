"""Gives TRL's `SFTTrainer` a loss that can be traced.

Its own `compute_loss` reads tensor values for its log, and has a custom backward pass. The replacement is compared with
it on a batch, so a loss that it does not reproduce is refused.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn import functional

from ...executor.data.columns import IGNORED
from ...executor.program.operators import fused_linear_cross_entropy


def sft_loss(
    trainer: Any, model: Any, inputs: Mapping[str, Any], return_outputs: bool = False, num_items_in_batch: Any = None
) -> Any:
    """Compute what `SFTTrainer.compute_loss` does, without reading tensor values."""
    labels = inputs["labels"]
    model_inputs = {name: value for name, value in inputs.items() if name not in ("labels", "shift_labels")}
    model_inputs["use_cache"] = False
    if trainer.compute_loss_func is not None:
        outputs = model(**model_inputs)
        loss = trainer.compute_loss_func(outputs, labels, num_items_in_batch=num_items_in_batch)
    elif trainer.label_smoother is not None and trainer.args.loss_type != "dft":
        outputs = model(**model_inputs)
        loss = trainer.label_smoother(outputs, labels, shift_labels=True, num_items_in_batch=num_items_in_batch)
    else:
        if has_router_loss := getattr(trainer, "aux_loss_enabled", False):
            model_inputs["output_router_logits"] = True
        targets = inputs.get("shift_labels", functional.pad(labels[:, 1:], (0, 1), value=IGNORED)).flatten()
        entropies, outputs = cross_entropies(model, model_inputs, targets, needs_logits=return_outputs)
        if trainer.args.loss_type == "dft":  # Dynamic fine-tuning weights each token by its probability.
            entropies = entropies * torch.exp(-entropies.detach())
        items = (targets != IGNORED).sum() if num_items_in_batch is None else num_items_in_batch
        loss = entropies.sum() / items.clamp(min=1)
        if has_router_loss:
            batches = 1 if num_items_in_batch is None else trainer.current_gradient_accumulation_steps
            loss = loss + trainer.router_aux_loss_coef * outputs.aux_loss / batches
    return (loss, outputs) if return_outputs else loss


def cross_entropies(
    model: Any, inputs: Mapping[str, Any], targets: Tensor, *, needs_logits: bool
) -> tuple[Tensor, Any]:
    """Return each token's cross entropy and the model's outputs, if possible without holding all logits in memory."""
    head = model.get_output_embeddings()
    config = vars(model.config.get_text_config())
    transforms_logits = any(
        isinstance(value, int | float) and not isinstance(value, bool) and ("logit" in name or "multiplier" in name)
        for name, value in config.items()
    )
    is_plain_head = type(head) is nn.Linear and head.bias is None and "forward" not in vars(head)
    # Capture computes the gradients of biases and norms in float64 too, which the fused operator does not support.
    trains_vectors = any(
        weight.requires_grad and max(weight.shape, default=1) == weight.numel() for weight in model.parameters()
    )
    if needs_logits or transforms_logits or trains_vectors or not is_plain_head:
        outputs = model(**inputs)
        return functional.cross_entropy(outputs.logits.flatten(0, 1).float(), targets, reduction="none"), outputs
    head.forward = lambda hidden_states: hidden_states
    try:
        outputs = model(**inputs)
    finally:
        del head.forward
    hidden_states = outputs.logits.flatten(0, 1).to(head.weight.dtype)
    return fused_linear_cross_entropy([hidden_states], [head.weight], targets, per_token=True), outputs
