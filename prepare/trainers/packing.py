"""Checks that the sequences which a Trainer packs into one row do not influence each other."""

from __future__ import annotations

from functools import partial
from typing import Any

import torch
from torch import Tensor, nn

from ...executor.data.columns import Columns
from ...executor.data.scratch import in_pieces
from ...protocol.errors import LocalError
from ..capture.placeholders import is_shapes_only
from ..capture.reduced_model import LENGTHS, are_close, language_model_in, sample_row
from ..capture.substitute_checks import gives_own_logits
from ..capture.substitution import traceable
from ..capture.untouched import preserve_state


def check_packing(model: nn.Module, columns: Columns) -> None:
    """Raise LocalError if rows are packed, and the language model cannot be shown to keep their sequences apart."""
    if (base := language_model_in(model)) is None or not _is_packed(columns):
        return
    inputs = {name: value for name, value in packed_sample().items() if name in columns and name != "labels"}
    try:
        is_separate = gives_own_logits(base, partial(_logits, inputs=inputs))
        if is_separate is None:
            is_separate = not is_shapes_only(base) and _ignores_first_sequence(base, inputs)
    except (ValueError, NotImplementedError):  # Transformers refuses packed rows for some recurrent layers.
        is_separate = False
    if not is_separate:
        message = f"would let the sequences of a row influence each other in a {base.config.model_type} model"
        fix = "set packing=False and padding_free=False, or use a data collator that pads"
        raise LocalError(message, field="packing", fix=fix)


def packed_sample() -> dict[str, Tensor]:
    """Return the sample row with every column that a collator for text may have."""
    tokens, positions = sample_row()
    return {
        "input_ids": tokens,
        "labels": tokens,
        "attention_mask": torch.ones_like(tokens),
        "position_ids": positions,
        "seq_idx": (positions == 0).cumsum(1).int() - 1,
    }


def _is_packed(columns: Columns) -> bool:
    """Return whether a second sequence begins in some row."""
    if "position_ids" not in columns or (positions := columns["position_ids"]).ndim != 2:
        return "seq_idx" in columns
    mask = columns.get("attention_mask")
    if "input_ids" not in columns or (mask is not None and mask.shape != positions.shape):
        return False  # The collator builds its own mask for each pair of tokens.
    for rows in in_pieces(positions):
        starts = (positions[rows, 1:-1] == 0) & (positions[rows, 2:] == 1)
        if mask is not None:
            starts &= (mask[rows, :-2] != 0) & (mask[rows, 1:-1] != 0)
        if starts.any():
            return True
    return False


@torch.no_grad()
def _logits(model: Any, inputs: dict[str, Tensor]) -> Tensor:
    logits: Tensor = model(**inputs, use_cache=False).logits
    return logits.float()


def _ignores_first_sequence(model: Any, inputs: dict[str, Tensor]) -> bool:
    """Return whether changing the first sequence leaves the others' logits as they are, with the real weights."""
    tokens = inputs["input_ids"].clone()
    tokens[:, : LENGTHS[0]] += 1
    with traceable(model), preserve_state(model):
        model.eval()
        expected = _logits(model, inputs)
        logits = _logits(model, inputs | {"input_ids": tokens})
    return are_close(logits[:, LENGTHS[0] :], expected[:, LENGTHS[0] :])
