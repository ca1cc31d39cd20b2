"""Checks that a language model can learn to stop. Base models often ship a chat template they were never trained on."""

from __future__ import annotations

from dataclasses import replace
from itertools import groupby
from typing import Any

import numpy as np
import torch
from torch import Tensor

from ...executor.data.columns import IGNORED, Columns
from ..capture.placeholders import Placeholder
from ..datasets.notes import warn
from ..datasets.token_examples import labelled_lengths
from ..readers.special_tokens import SpecialTokens

_ENDING_TOKENS = 3  # A stop token counts this close to the end of an answer, since whitespace may follow it.
_ROWS_COMPARED = 8  # The number of output layer rows to compare. Each is downloaded if the weights are on the Hub.
_SIMILARITY_THRESHOLD = (
    0.05  # The relative distance below which two rows count as equal. Rows of untrained tokens are far closer.
)


def check_end_token(model: Any, tokenizer: Any) -> list[str]:
    """Warn if a frozen output layer cannot distinguish the end-of-turn token. Returns notes for the user."""
    closing = SpecialTokens.of(tokenizer).closing
    head = model.get_output_embeddings() if closing and hasattr(model, "get_output_embeddings") else None
    if head is None:
        return []
    ids = tokenizer.convert_tokens_to_ids(list(closing))
    is_frozen = not any(parameter.requires_grad for parameter in head.parameters())
    if is_frozen and _is_untrained(head.weight, ids[0], tokenizer.added_tokens_decoder):
        problem = (
            f"its output layer is frozen and cannot tell {closing[0]}, which ends each answer, from unused tokens, so "
            "it will not learn to stop; use the model's instruct variant, or a chat template that ends answers with "
            "a token that the model has been trained on"
        )
        warn("model", [problem])
    stops = getattr(getattr(model, "generation_config", None), "eos_token_id", None)
    if stops is None or {tokenizer.eos_token_id, *token_ids(stops)} & set(ids):
        return []
    return [f"answers end with {closing[0]}, at which generate() stops only if you give it eos_token_id={ids[0]}"]


def token_ids(setting: object) -> tuple[int, ...]:
    """Return the ids in a setting such as `eos_token_id`, which is one id, a list of them, or None."""
    return tuple(token for token in (setting if isinstance(setting, list) else [setting]) if isinstance(token, int))


def check_tokenized_answers(examples: Columns, eos_token_id: object, tokenizer: Any) -> list[str]:
    """Return a note if the last answers of tokenized examples lack a stop token. `eos_token_id` is the model's.

    An example without a masked prompt is plain text, which may be cut anywhere.
    """
    stops = [*token_ids(eos_token_id), *token_ids(getattr(tokenizer, "eos_token_id", None))]
    if closing := SpecialTokens.of(tokenizer).closing:
        stops += tokenizer.convert_tokens_to_ids(list(closing))
    labels = examples.get("labels")
    if not stops or labels is None or labels.ndim != 2 or labels.shape[1] < _ENDING_TOKENS:
        return []
    lengths = labelled_lengths(labels)
    endings = np.take_along_axis(labels, np.maximum(lengths[:, None] - 1 - np.arange(_ENDING_TOKENS), 0), axis=1)
    is_answer = (labels[:, 1] == IGNORED) & (lengths > 0)
    if not (count := int((is_answer & ~np.isin(endings, stops).any(axis=1)).sum())):
        return []
    return [
        f"in {count:,} of {examples.rows:,} examples the labels end without a stop token such as id {stops[0]}, so "
        "they do not teach the model to stop"
    ]


def _is_untrained(weight: Tensor, token: int, special: dict[int, object]) -> bool:
    """Return whether a token's row nearly equals another row.

    Tokens that never occurred in pretraining got the same updates, so their rows end up alike.
    """
    count = len(weight)
    if weight.ndim != 2 or token >= count:
        return False
    nearby = {token - 1, token + 1, count - 1, *special} & set(range(count))
    compared = sorted({token, count - 1, *sorted(nearby, key=lambda item: abs(item - token))[:_ROWS_COMPARED]})
    runs = [[number for _, number in run] for _, run in groupby(enumerate(compared), lambda item: item[1] - item[0])]
    row_blocks = [_read_rows(weight, run[0], len(run)) for run in runs]
    if any(part is None for part in row_blocks):
        return False
    rows = torch.cat([part.float() for part in row_blocks if part is not None])
    token_row = rows[compared.index(token)]
    return int(((rows - token_row).norm(dim=1) <= _SIMILARITY_THRESHOLD * token_row.norm()).sum()) > 1


def _read_rows(weight: Tensor, first: int, count: int) -> Tensor | None:
    """Return consecutive rows of a weight, downloading them if necessary, or None if only the shape is known."""
    if not isinstance(weight, Placeholder):
        return weight.detach()[first : first + count].cpu()
    from .hub_index import RemoteTensor

    source = weight.source
    if not isinstance(source, RemoteTensor) or not source.file.header or source.shape != tuple(weight.shape):
        return None
    row_bytes = source.nbytes // source.shape[0]
    part = replace(source, shape=(count, source.shape[1]), offset=source.offset + first * row_bytes)
    return torch.frombuffer(bytearray(part.download()), dtype=getattr(torch, source.dtype)).reshape(part.shape)
