"""Gives TRL's `SFTTrainer` a loss that can be traced.

Its own `compute_loss` reads tensor values for its log, and has a custom backward pass. The replacement is compared with
it on a batch, so a loss that it does not reproduce is refused.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn import functional

from ...executor.data.columns import IGNORED
from ...executor.program.operators import fused_linear_cross_entropy
from ..capture.head import Head, override_attribute, probe_head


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
        is_shifted = "shift_labels" in inputs
        labels = inputs.get("shift_labels", labels)
        entropies, targets, outputs = cross_entropies(
            trainer, model, model_inputs, labels, needs_logits=return_outputs, is_shifted=is_shifted
        )
        if trainer.args.loss_type == "dft":  # Dynamic fine-tuning weights each token by its probability.
            entropies = entropies * torch.exp(-entropies.detach())
        items = (targets != IGNORED).sum() if num_items_in_batch is None else num_items_in_batch
        loss = entropies.sum() / items.clamp(min=1)
        if has_router_loss:
            batches = 1 if num_items_in_batch is None else trainer.current_gradient_accumulation_steps
            loss = loss + trainer.router_aux_loss_coef * outputs.aux_loss / batches
    return (loss, outputs) if return_outputs else loss


def probe_heads(trainer: Any) -> dict[int, Head]:
    """Return the `Head` of each model of a Trainer whose loss can be fused, by the `id` of its output layer."""
    heads = dict[int, Head]()
    for model in filter(None, (trainer.model, getattr(trainer, "ref_model", None))):
        layer = model.get_output_embeddings()
        # Capture computes the gradients of biases and norms in float64 too, which the fused operator does not support.
        trains_vectors = any(
            weight.requires_grad and max(weight.shape, default=1) == weight.numel() for weight in model.parameters()
        )
        if type(layer) is nn.Linear and layer.bias is None and "forward" not in vars(layer) and not trains_vectors:
            base = model.get_base_model() if hasattr(model, "get_base_model") else model
            if head := probe_head(base, partial(_run_with_labels, base)):
                heads[id(layer)] = head
    return heads


def _run_with_labels(model: Any, tokens: Tensor) -> Any:
    return model.eval()(input_ids=tokens, labels=tokens, use_cache=False)


def cross_entropies(
    trainer: Any, model: Any, inputs: Mapping[str, Any], labels: Tensor, *, needs_logits: bool, is_shifted: bool = False
) -> tuple[Tensor, Tensor, Any]:
    """Return the cross entropy and the target of each position, and the model's outputs.

    The positions begin with those of prompt tuning's virtual tokens. If possible, the logits are never held whole.
    """

    def targets_for(states: Tensor) -> Tensor:
        padded = functional.pad(labels, (states.shape[1] - labels.shape[1], 0), value=IGNORED)
        return padded if is_shifted else functional.pad(padded[:, 1:], (0, 1), value=IGNORED)

    layer = model.get_output_embeddings()
    head = trainer.probed_heads.get(id(layer))
    if needs_logits or head is None:
        outputs = model(**inputs)
        targets = targets_for(outputs.logits)
        logits = outputs.logits.flatten(0, 1).float()
        return functional.cross_entropy(logits, targets.flatten(), reduction="none").view_as(targets), targets, outputs
    hidden_states = list[Tensor]()

    def output_layer(states: Tensor) -> Tensor:
        hidden_states.append(states)
        return states.new_zeros(*states.shape[:-1], 1)  # logits that nothing depends on

    with override_attribute(layer, "forward", output_layer):
        outputs = model(**inputs)
    targets = targets_for(hidden_states[0])
    weight = layer.weight[: head.classes] if len(layer.weight) > head.classes else layer.weight
    rows = hidden_states[0].flatten(0, 1).to(weight.dtype)
    options = {"scale": head.scale, "softcap": head.softcap, "per_token": True}
    return fused_linear_cross_entropy([rows], [weight], targets.flatten(), **options).view_as(targets), targets, outputs
