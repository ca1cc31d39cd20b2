"""Supervised fine-tuning on conversations or plain text. The record format is in `readers`, as `train` uses it too."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from torch import Tensor

from ....executor.program.fused import IGNORED
from ...jobs.class_loss import ITEMS
from ...readers.chat_examples import supervised_examples
from ...spec.finetune import LEARNING_RATE
from ..loss import ModelLoss, targets_of
from .objective import Objective


@dataclass(frozen=True, slots=True, kw_only=True)
class CausalLoss(ModelLoss):
    """The mean cross entropy over a batch's labelled tokens, equal to the model's built-in loss."""

    def __call__(self, module: Any, batch: Mapping[str, Tensor]) -> dict[str, Tensor]:
        model = module.get_base_model()
        if self.head is None:
            return {"loss": self.outputs(model, batch).loss}
        items = (targets_of(batch) != IGNORED).sum()
        return {"loss": self.with_fused_head(model, batch, lambda total: total / items.clamp(min=1)), ITEMS: items}


SFT = Objective(
    title="supervised fine-tuning (SFT)",
    noun="conversations",
    columns=frozenset(),  # SFT takes every record that no other objective claims.
    examples=supervised_examples,
    loss=lambda _: CausalLoss(),
    learning_rate=LEARNING_RATE,
)
