"""Decodes one training example from its tokens, to show the user which text the loss covers."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import groupby
from typing import Any

import numpy as np

from ...executor.data.columns import IGNORED, Columns
from ...executor.data.tensors import Array

Runs = tuple[tuple[str, bool], ...]  # pieces of text, and whether the loss covers each
_RUN_MAX_CHARS = 600
_RUNS_MAX = 12


@dataclass(frozen=True, slots=True)
class Preview:
    """The decoded sequences of one example, by name. A single sequence has the name ""."""

    sequences: dict[str, Runs]
    objective: str = ""  # The title of the fine-tuning objective, if any.


def preview_of(train: Columns, tokenizer: Any, objective: str = "", names: Sequence[str] = ()) -> Preview | None:
    """Decode the first example, or return None if the data are not tokens. `names` labels its sequences, if several."""
    if not hasattr(tokenizer, "decode") or not {"input_ids", "labels"} <= train.keys():
        return None
    if train["labels"].ndim != (3 if names else 2):
        return None
    first = {name: column[0] for name, column in train.items()}
    rows = {name: {key: array[index] for key, array in first.items()} for index, name in enumerate(names)} or {
        "": first
    }
    sequences = {name: decoded_runs(row, tokenizer) for name, row in rows.items()}
    return Preview(sequences, objective) if all(sequences.values()) else None


def decoded_runs(row: dict[str, Array], tokenizer: Any) -> Runs:
    """Decode a row's first conversation, up to its last label, into runs of trained and untrained text."""
    tokens = row["input_ids"]
    has_label = row["labels"] != IGNORED
    has_label[0] = False  # nothing predicts the first token
    if not has_label.any():
        return ()
    starts = np.flatnonzero(row["position_ids"] == 0).tolist() if "position_ids" in row else []
    start = max((index for index in starts if index <= has_label.argmax()), default=0)
    end = min((index for index in starts if index > start), default=len(tokens))
    end = int(np.flatnonzero(has_label[:end])[-1]) + 1
    runs = list[tuple[str, bool]]()
    index = start
    decoded_chars = 0
    for is_trained, run in groupby(has_label[start:end].tolist()):
        if len(runs) == _RUNS_MAX:
            return (*runs, ("…", False))
        index += len(list(run))
        # Always decode from the start, since a tokenizer may drop the space before the first decoded word.
        text = tokenizer.decode(tokens[start:index].tolist(), clean_up_tokenization_spaces=False)
        runs.append((_shortened(text[decoded_chars:]), is_trained))
        decoded_chars = len(text)
    return tuple(runs)


def _shortened(text: str) -> str:
    half = _RUN_MAX_CHARS // 2
    return text if len(text) <= _RUN_MAX_CHARS else f"{text[:half]} … {text[-half:]}"
