"""Computes the loss of a Transformers causal language model with fused operators for attention and the head."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, replace
from typing import Any, ClassVar

import torch
from peft.tuners.lora import LoraLayer
from torch import Tensor
from torch.nn import functional
from transformers import AttentionInterface

from ...executor.data.token_stream import NOT_PADDING, POSITIONS, SEQUENCE_IDS
from ...executor.program.fused import IGNORED
from ...executor.program.operators import fused_linear_cross_entropy, fused_packed_attention
from ..capture.head import LOSS_FUNCTION, Head, override_attribute, probe_head
from ..capture.reduced_model import LENGTHS, sample_row
from ..capture.substitute_checks import check_substitute
from ..jobs.definition import Job
from ..jobs.recipe import warn

# Transformers builds no attention mask for an implementation that registers no mask function.
_ATTENTION = "cyxnode_packed"


@dataclass(frozen=True, slots=True)
class Packing:
    """The maximum number and length of the sequences in a packed row, for each row width."""

    by_width: Mapping[int, tuple[int, int]]

    def bounds(self, width: int) -> tuple[int, int]:
        """Return the maximum number of sequences and the maximum sequence length for rows of this width."""
        sequences, longest = map(max, zip(*self.by_width.values(), strict=True))
        return self.by_width.get(width, (sequences, longest))


@dataclass(frozen=True, slots=True, kw_only=True)
class ModelLoss(ABC):
    """The base class of objectives' losses. It runs the model and computes the next-token cross entropy."""

    is_objective: ClassVar[bool] = True  # Lets `capture_training` trace fewer layers and skip comparing large batches.
    packing: Packing | None = None  # With None, the model uses its own attention.
    head: Head | None = None  # With None, the model computes all logits.
    sequences: int = 0  # The maximum number of sequences per batch, if batches have SEQUENCE_IDS.

    @abstractmethod
    def __call__(self, module: Any, batch: Mapping[str, Tensor]) -> dict[str, Tensor]:
        """Return a batch's loss and metrics, and under ITEMS the count they average over. `module` is a PEFT model."""

    def with_fused_head(
        self, model: Any, batch: Mapping[str, Tensor], loss_of: Callable[[Tensor], Tensor], *, per_token: bool = False
    ) -> Tensor:
        """Return `loss_of(cross entropy)` plus the model's other loss terms, such as its routers' loss.

        The cross entropy is summed unless `per_token` is set. `self.head` must not be None.
        """
        head = self.head
        layer = model.get_output_embeddings()
        losses = list[Tensor]()
        assert head is not None
        target = targets_of(batch)

        def output_layer(hidden: Tensor) -> Tensor:
            inputs, weights = _terms(layer, hidden.flatten(0, -2))
            weights = [tensor[: head.classes] if len(tensor) > head.classes else tensor for tensor in weights]
            options = {"scale": head.scale, "softcap": head.softcap, "per_token": per_token}
            losses.append(loss_of(fused_linear_cross_entropy(inputs, weights, target, **options)))
            return hidden.new_zeros(*hidden.shape[:-1], 1)  # logits that nothing depends on

        if not head.calls_loss_function:
            batch = {name: tensor for name, tensor in batch.items() if name != "labels"}
        with (
            override_attribute(layer, "forward", output_layer),
            override_attribute(model, LOSS_FUNCTION, lambda *_, **__: losses[0]),
        ):
            outputs = self.outputs(model, batch)
        return outputs.loss if head.calls_loss_function else losses[0]

    def log_probabilities(self, model: Any, batch: Mapping[str, Tensor]) -> tuple[Tensor, Tensor | float]:
        """Return the flat next-token log probabilities (0 where there is no label) and the other loss terms."""
        if self.head is None:
            logits = self.outputs(model, {name: tensor for name, tensor in batch.items() if name != "labels"}).logits
            return -functional.cross_entropy(logits.flatten(0, -2).float(), targets_of(batch), reduction="none"), 0.0
        log_probs = list[Tensor]()

        def record(entropies: Tensor) -> Tensor:
            log_probs.append(-entropies)
            return entropies.new_zeros(())

        other_terms = self.with_fused_head(model, batch, record, per_token=True)
        return log_probs[0], other_terms

    def sums_by_sequence(self, values: Tensor, batch: Mapping[str, Tensor]) -> Tensor:
        """Sum per-token values for each sequence. The result is padded with zeros to `self.sequences` entries."""
        ids = batch[SEQUENCE_IDS].flatten()
        # Use a mask: a deterministic scatter sorts on a GPU, and autocast would round a matrix product.
        in_sequence = ids == torch.arange(1, self.sequences + 1, device=ids.device)[:, None]
        return torch.where(in_sequence, values, 0.0).sum(1)

    def outputs(self, model: Any, batch: Mapping[str, Tensor]) -> Any:
        """Run the model's forward pass, with packed attention if it is enabled."""
        inputs = {"attention_mask" if name == NOT_PADDING else name: tensor for name, tensor in batch.items()}
        inputs.pop(SEQUENCE_IDS, None)
        if self.packing is None:
            return model(**inputs, use_cache=False)
        packed = batch[POSITIONS], *self.packing.bounds(batch[POSITIONS].shape[1])
        with _packed_attention(model.config.get_text_config()):
            return model(**inputs, use_cache=False, packed=packed)


def targets_of(batch: Mapping[str, Tensor]) -> Tensor:
    """Return the label that each token predicts, as a flat tensor."""
    target = batch.get("shift_labels")
    return (functional.pad(batch["labels"][..., 1:], (0, 1), value=IGNORED) if target is None else target).flatten()


def with_chunked_loss(job: Job) -> Job:
    """Return `job` with a loss that never materializes all logits.

    The job must already have its model. A user's custom loss is left unchanged.
    """
    if not isinstance(loss := job.loss, ModelLoss):
        return job
    peft_model: Any = job.model
    model = peft_model.get_base_model()

    def forward(tokens: Tensor) -> Any:
        positions = {} if loss.packing is None else {POSITIONS: torch.arange(tokens.shape[1])[None]}
        return loss.outputs(model, {"input_ids": tokens, "labels": tokens, **positions})

    if loss.packing is not None:
        tokens, positions = sample_row()
        sample_loss = replace(loss, packing=Packing({sum(LENGTHS): (len(LENGTHS), max(LENGTHS))}))
        sample = {"input_ids": tokens, POSITIONS: positions}
        check_substitute(model, lambda copy: sample_loss.outputs(copy, sample).logits, "packed attention")
    if (head := probe_head(model, forward)) is None:
        warn(
            "the loss holds all logits in memory, since this model's loss is not the cross entropy of one linear layer"
        )
    return replace(job, loss=replace(loss, head=head))


def _terms(head: Any, hidden: Tensor) -> tuple[list[Tensor], list[Tensor]]:
    """Return pairs of inputs and weights whose products sum to the head's output."""
    base = head.get_base_layer() if isinstance(head, LoraLayer) else head
    inputs = [hidden]
    weights = [base.weight]
    if base.bias is not None:
        inputs.append(torch.ones_like(hidden[:, :1]))
        weights.append(base.bias[:, None])
    for name in head.active_adapters if isinstance(head, LoraLayer) and not head.disable_adapters else ():
        down = head.lora_A[name]
        low_rank = down(head.lora_dropout[name](hidden.to(down.weight.dtype))) * head.scaling[name]
        inputs.append(low_rank.to(hidden.dtype))
        weights.append(head.lora_B[name].weight)
    return inputs, weights


@contextmanager
def _packed_attention(config: Any) -> Iterator[None]:
    """Temporarily select packed attention, so that the user's model is unchanged afterwards."""
    original = config._attn_implementation
    config._attn_implementation = _ATTENTION
    try:
        yield
    finally:
        config._attn_implementation = original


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
    # The window tells nodes that a packed row costs no more than its sequences.
    window = min(sliding_window or longest, longest)
    dtype = value.dtype  # A float32 rotary embedding may have upcast the query and the key.
    output = fused_packed_attention(
        query.to(dtype),
        key.to(dtype),
        value,
        positions,
        sequences=sequences,
        scale=scaling,
        window=window,
        softcap=softcap,
        dropout=dropout,
    )
    return output, None


AttentionInterface.register(_ATTENTION, _attention)
