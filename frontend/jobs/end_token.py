"""Whether a language model can learn to stop. A base model often ships a chat template that it was never trained on."""

from __future__ import annotations

from dataclasses import replace
from itertools import groupby
from typing import Any

import torch
from torch import Tensor

from ..capture.placeholders import Placeholder
from ..datasets.notes import warn
from ..readers.special_tokens import SpecialTokens

_ROWS_COMPARED = 8  # of the output layer: each is downloaded if the weights are on a hub
_ALIKE = 0.05  # distance between two rows, relative to their norm; rows that were never trained apart are far closer


def check_end_token(model: Any, tokenizer: Any) -> list[str]:
    """Warns if a frozen output layer cannot tell the end-of-turn token from others. Returns notes."""
    closing = SpecialTokens.of(tokenizer).closing
    head = model.get_output_embeddings() if closing and hasattr(model, "get_output_embeddings") else None
    if head is None:
        return []
    ids = tokenizer.convert_tokens_to_ids(list(closing))
    frozen = not any(parameter.requires_grad for parameter in head.parameters())
    if frozen and _is_untrained(head.weight, ids[0], tokenizer.added_tokens_decoder):
        problem = (
            f"its output layer is frozen and cannot tell {closing[0]}, which ends each answer, from unused tokens, so "
            "it will not learn to stop; use the model's instruct variant, or a chat template that ends answers with "
            "a token that the model has been trained on"
        )
        warn("model", [problem])
    stops = getattr(getattr(model, "generation_config", None), "eos_token_id", None)
    if stops is None or {tokenizer.eos_token_id, *(stops if isinstance(stops, list) else [stops])} & set(ids):
        return []
    return [f"answers end with {closing[0]}, at which generate() stops only if you give it eos_token_id={ids[0]}"]


def _is_untrained(weight: Tensor, token: int, special: dict[int, object]) -> bool:
    """Tokens that never occurred get the same updates, so their rows end up alike."""
    count = len(weight)
    if weight.ndim != 2 or token >= count:
        return False
    nearby = {token - 1, token + 1, count - 1, *special} & set(range(count))
    numbers = sorted({token, count - 1, *sorted(nearby, key=lambda one: abs(one - token))[:_ROWS_COMPARED]})
    runs = [[number for _, number in run] for _, run in groupby(enumerate(numbers), lambda one: one[1] - one[0])]
    found = [_rows(weight, run[0], len(run)) for run in runs]
    if any(part is None for part in found):
        return False
    rows = torch.cat([part.float() for part in found if part is not None])
    own = rows[numbers.index(token)]
    return int(((rows - own).norm(dim=1) <= _ALIKE * own.norm()).sum()) > 1


def _rows(weight: Tensor, first: int, count: int) -> Tensor | None:
    """None if only their shape is known."""
    if not isinstance(weight, Placeholder):
        return weight.detach()[first : first + count].cpu()
    from .hub_index import RemoteTensor

    source = weight.source
    if not isinstance(source, RemoteTensor) or not source.file.header or source.shape != tuple(weight.shape):
        return None
    row_bytes = source.nbytes // source.shape[0]
    part = replace(source, shape=(count, source.shape[1]), offset=source.offset + first * row_bytes)
    return torch.frombuffer(bytearray(part.download()), dtype=getattr(torch, source.dtype)).reshape(part.shape)
