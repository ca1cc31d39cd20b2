"""A Dataset without a loader. If it draws random numbers, as augmentation does, it is read again for each epoch."""

from __future__ import annotations

import random
from dataclasses import replace
from typing import Any

import numpy as np

from ...executor.data.columns import Columns
from ...executor.data.plan import shuffled_plan
from ...executor.data.scratch import in_pieces
from ...executor.data.tensors import Array
from ..datasets.joining import open_spool
from .epochs import Recorded, TrainingLength, cost_note, has_room, repetition_note
from .examples import example_pieces

_PROBED = 64  # examples that are read a second time


def random_state() -> tuple[object, ...]:
    """Changes whenever a global generator of torch, numpy or Python is used."""
    import torch

    numpy_state: Any = np.random.get_state()
    return torch.get_rng_state().numpy().tobytes(), random.getstate(), numpy_state[1].tobytes(), *numpy_state[2:]


def differs_when_read_again(dataset: Any, first: Columns) -> bool:
    """Whether some examples are not what they were in `first`, which has all of them in order."""
    for row in np.unique(np.linspace(0, first.rows - 1, _PROBED).astype(np.int64)).tolist():
        again = next(example_pieces([dataset[row]]))
        for name in first.keys() & again.keys() - first.classes.keys():
            if again[name].astype(first[name].dtype).tobytes() != first[name][row : row + 1].tobytes():
                return True
    return False


def record_dataset(
    dataset: Any, first: Columns, rows: Array, length: TrainingLength, batch: int, seed: int
) -> Recorded:
    """The examples `rows` for each epoch, in the order in which nodes would shuffle them. `first` is epoch 0."""
    epochs = length.epochs_for(len(rows) // batch)
    drawn = 1
    with open_spool(first.source) as spool:
        for piece in in_pieces(max(first.values(), key=lambda column: column.nbytes)):
            spool.add(first.take(piece))
        while drawn < min(epochs, length.drawn_epochs or epochs) and has_room(spool, len(rows)):
            if hasattr(dataset, "set_epoch"):
                dataset.set_epoch(drawn)
            for again in example_pieces(dataset[int(row)] for row in rows):
                spool.add(again)
            drawn += 1
        columns = replace(spool.columns(), places=np.tile(rows + 1, drawn), notes=repetition_note(drawn, epochs))
    if drawn == 1:
        return Recorded(columns, None)
    plan = shuffled_plan(columns, batch, drawn, seed, copies=drawn)
    return Recorded(columns, plan, (cost_note(columns, drawn),))
