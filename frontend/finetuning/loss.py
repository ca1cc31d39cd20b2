"""The loss of a causal language model of transformers, with our operators for its attention and its head."""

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
from ..jobs.definition import Job
from ..jobs.recipe import warn
from .head import LOSS_FUNCTION, Head, probed_head, replaced

_ATTENTION = "cyxnode_packed"  # transformers builds no mask for an implementation that has no function for masks


@dataclass(frozen=True, slots=True)
class Packing:
    """Describes the rows that have positions."""

    by_width: Mapping[int, tuple[int, int]]

    def bounds(self, width: int) -> tuple[int, int]:
        """Return the most sequences that a row of this width has, and the tokens of the longest."""
        sequences, longest = map(max, zip(*self.by_width.values(), strict=True))
        return self.by_width.get(width, (sequences, longest))


@dataclass(frozen=True, slots=True, kw_only=True)
class ModelLoss(ABC):
    """The loss of an objective. This base class runs the model and gives it the cross entropy of the next tokens."""

    is_objective: ClassVar[bool] = True  # lets `capture_training` take its shortcuts
    packing: Packing | None = None  # without it, the model keeps its attention
    head: Head | None = None  # without it, the model computes all logits
    sequences: int = 0  # of a batch, at most, if the batches have SEQUENCE_IDS

    @abstractmethod
    def __call__(self, module: Any, batch: Mapping[str, Tensor]) -> dict[str, Tensor]:
        """The loss and the metrics of a batch, and as ITEMS what they are the means of. `module` is PEFT's model."""

    def with_fused_head(
        self, model: Any, batch: Mapping[str, Tensor], loss_of: Callable[[Tensor], Tensor], *, per_token: bool = False
    ) -> Tensor:
        """`loss_of` the summed cross entropy, or that of each token, plus the model's other terms, such as its routers'
        loss. It needs `head`."""
        head = self.head
        layer = model.get_output_embeddings()
        losses = list[Tensor]()
        assert head is not None
        target = targets_of(batch)

        def output_layer(hidden: Tensor) -> Tensor:
            inputs, weights = _terms(layer, hidden.flatten(0, -2))
            weights = [one[: head.classes] if len(one) > head.classes else one for one in weights]
            named = {"scale": head.scale, "softcap": head.softcap, "per_token": per_token}
            losses.append(loss_of(fused_linear_cross_entropy(inputs, weights, target, **named)))
            return hidden.new_zeros(*hidden.shape[:-1], 1)  # logits that nothing depends on

        if not head.calls_loss_function:
            batch = {name: one for name, one in batch.items() if name != "labels"}
        with replaced(layer, "forward", output_layer), replaced(model, LOSS_FUNCTION, lambda *_, **__: losses[0]):
            outputs = self.outputs(model, batch)
        return outputs.loss if head.calls_loss_function else losses[0]

    def log_probabilities(self, model: Any, batch: Mapping[str, Tensor]) -> tuple[Tensor, Tensor | float]:
        """Of the token after each of the batch, flat, and 0 where that has no label; and the model's other terms."""
        if self.head is None:
            logits = self.outputs(model, {name: one for name, one in batch.items() if name != "labels"}).logits
            return -functional.cross_entropy(logits.flatten(0, -2).float(), targets_of(batch), reduction="none"), 0.0
        found = list[Tensor]()

        def keep(entropies: Tensor) -> Tensor:
            found.append(-entropies)
            return entropies.new_zeros(())

        other_terms = self.with_fused_head(model, batch, keep, per_token=True)
        return found[0], other_terms

    def sums_by_sequence(self, values: Tensor, batch: Mapping[str, Tensor]) -> Tensor:
        """From a value for each token to `sequences` sums, which are 0 beyond the batch's last sequence."""
        ids = batch[SEQUENCE_IDS].flatten()
        # a comparison, since deterministic scattering on a GPU sorts, and autocast would round a product
        belongs = ids == torch.arange(1, self.sequences + 1, device=ids.device)[:, None]
        return torch.where(belongs, values, 0.0).sum(1)

    def outputs(self, model: Any, batch: Mapping[str, Tensor]) -> Any:
        """Of the model's own forward pass."""
        inputs = {"attention_mask" if name == NOT_PADDING else name: one for name, one in batch.items()}
        inputs.pop(SEQUENCE_IDS, None)
        if self.packing is None:
            return model(**inputs, use_cache=False)
        packed = batch[POSITIONS], *self.packing.bounds(batch[POSITIONS].shape[1])
        with _packed_attention(model.config.get_text_config()):
            return model(**inputs, use_cache=False, packed=packed)


def targets_of(batch: Mapping[str, Tensor]) -> Tensor:
    """The label that each token predicts, flat."""
    target = batch.get("shift_labels")
    return (functional.pad(batch["labels"][..., 1:], (0, 1), value=IGNORED) if target is None else target).flatten()


def with_chunked_loss(job: Job) -> Job:
    """`job`, which has its model by now, with a loss that never holds all logits. A user's own loss stays."""
    if not isinstance(loss := job.loss, ModelLoss):
        return job
    adapted: Any = job.model
    model = adapted.get_base_model()

    def forward(tokens: Tensor) -> Any:
        positions = {} if loss.packing is None else {POSITIONS: torch.arange(tokens.shape[1])[None]}
        return loss.outputs(model, {"input_ids": tokens, "labels": tokens, **positions})

    if (head := probed_head(model, forward)) is None:
        warn("the loss holds all logits, since this model's loss is not the cross entropy of one linear layer")
    return replace(job, loss=replace(loss, head=head))


def _terms(head: Any, hidden: Tensor) -> tuple[list[Tensor], list[Tensor]]:
    """Inputs and weights whose products add up to the head's output."""
    base = head.get_base_layer() if isinstance(head, LoraLayer) else head
    inputs = [hidden]
    weights = [base.weight]
    if base.bias is not None:
        inputs.append(torch.ones_like(hidden[:, :1]))
        weights.append(base.bias[:, None])
    for name in head.active_adapters if isinstance(head, LoraLayer) and not head.disable_adapters else ():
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
    dtype = value.dtype  # a rotary embedding in float32 may have widened the others
    mixed = fused_packed_attention(
        query.to(dtype), key.to(dtype), value, positions,
        sequences=sequences, scale=scaling, window=window, softcap=softcap, dropout=dropout,
    )  # fmt: skip
    return mixed, None


AttentionInterface.register(_ATTENTION, _attention)
