"""One training example as text, decoded from the tokens that are sent."""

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
    """The sequences of one example, by name. The name of an only one is empty."""

    sequences: dict[str, Runs]
    objective: str = ""  # of a fine-tuning


def preview_of(train: Columns, tokenizer: Any, objective: str = "", names: Sequence[str] = ()) -> Preview | None:
    """The first example, if the data are tokens. With `names`, an example has a sequence for each."""
    if not hasattr(tokenizer, "decode") or not {"input_ids", "labels"} <= train.keys():
        return None
    if train["labels"].ndim != (3 if names else 2):
        return None
    first = {name: column[0] for name, column in train.items()}
    rows = {name: {key: one[at] for key, one in first.items()} for at, name in enumerate(names)} or {"": first}
    sequences = {name: _runs(row, tokenizer) for name, row in rows.items()}
    return Preview(sequences, objective) if all(sequences.values()) else None


def _runs(row: dict[str, Array], tokenizer: Any) -> Runs:
    """The first conversation of a row, up to its last label."""
    tokens = row["input_ids"]
    trained = row["labels"] != IGNORED
    trained[0] = False  # nothing predicts the first token
    if not trained.any():
        return ()
    starts = np.flatnonzero(row["position_ids"] == 0).tolist() if "position_ids" in row else []
    start = max((at for at in starts if at <= trained.argmax()), default=0)
    end = min((at for at in starts if at > start), default=len(tokens))
    end = int(np.flatnonzero(trained[:end])[-1]) + 1
    runs = list[tuple[str, bool]]()
    at = start
    shown = 0
    for is_trained, run in groupby(trained[start:end].tolist()):
        if len(runs) == _RUNS_MAX:
            return (*runs, ("…", False))
        at += len(list(run))
        # from the start each time, since a tokenizer may drop the space before the first word that it decodes
        text = tokenizer.decode(tokens[start:at].tolist(), clean_up_tokenization_spaces=False)
        runs.append((_shortened(text[shown:]), is_trained))
        shown = len(text)
    return tuple(runs)


def _shortened(text: str) -> str:
    half = _RUN_MAX_CHARS // 2
    return text if len(text) <= _RUN_MAX_CHARS else f"{text[:half]} … {text[-half:]}"
