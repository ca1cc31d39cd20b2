"""Suggests replacements for PyTorch functions and operators that a captured graph cannot contain."""

from __future__ import annotations

from collections.abc import Mapping

from ...protocol.errors import LocalError

HINTS: Mapping[str, str] = {
    "_pack_padded_sequence": "run the padded batch, and take each output at its length - 1; one direction only",
    "ctc_loss": "give F.ctc_loss padded targets, one row for each example",
    "item": "replace .item() with x.detach()",
    "nonzero": "use a mask of zeros and ones instead of selecting",
    "masked_select": "use a mask of zeros and ones instead of selecting",
    "transformers::grouped_mm_fallback": "load the model with experts_implementation='batched_mm'",
}
UNTRACEABLE = frozenset({"_pack_padded_sequence", "ctc_loss"})
"""Functions on which PyTorch's tracer fails with an unhelpful message."""


def data_dependent(place: str) -> LocalError:
    """Return the error for a source line that branches on a tensor's values."""
    message = "has data-dependent control flow, but the captured graph must be the same for every batch"
    fix = "use torch.where(condition, a, b), or sizes that do not depend on values"
    return LocalError(message, field=place, fix=fix)


def hint_for(name: str) -> str:
    """Return the suggested replacement for an operator, which may be named with or without its overload."""
    return HINTS.get(name.partition(".")[0], "write it with other PyTorch functions")
