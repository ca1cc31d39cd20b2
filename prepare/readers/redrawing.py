"""Samples a Dataset that has no loader once per epoch, if it is random, as with data augmentation."""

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
from .epochs import EpochRecording, TrainingLength, check_epochs_drawn, cost_note, has_capacity
from .examples import example_pieces

_PROBE_ROWS = 64  # examples that are read a second time


def random_state() -> tuple[object, ...]:
    """Return a value that changes whenever a global generator of PyTorch, NumPy or Python is used."""
    import torch

    numpy_state: Any = np.random.get_state()
    return torch.get_rng_state().numpy().tobytes(), random.getstate(), numpy_state[1].tobytes(), *numpy_state[2:]


def differs_when_read_again(dataset: Any, first: Columns) -> bool:
    """Return whether a sample of examples differs from `first`, an earlier read of the whole dataset in order."""
    for row in np.unique(np.linspace(0, first.rows - 1, _PROBE_ROWS).astype(np.int64)).tolist():
        sample = next(example_pieces([dataset[row]]))
        for name in first.keys() & sample.keys() - first.classes.keys():
            if sample[name].astype(first[name].dtype).tobytes() != first[name][row : row + 1].tobytes():
                return True
    return False


def record_dataset(
    dataset: Any, first: Columns, rows: Array, length: TrainingLength, batch_size: int, seed: int
) -> EpochRecording:
    """Read the examples `rows` once per epoch, and shuffle them as nodes would. `first` holds epoch 0."""
    epochs = length.epochs_for(len(rows) // batch_size)
    sampled_epochs = 1
    with open_spool(first.source) as spool:
        for piece in in_pieces(max(first.values(), key=lambda column: column.nbytes)):
            spool.add(first.take(piece))
        while sampled_epochs < min(epochs, length.drawn_epochs or epochs) and has_capacity(spool, len(rows)):
            if hasattr(dataset, "set_epoch"):
                dataset.set_epoch(sampled_epochs)
            for sample in example_pieces(dataset[int(row)] for row in rows):
                spool.add(sample)
            sampled_epochs += 1
        check_epochs_drawn(sampled_epochs, epochs, length)
        columns = replace(spool.columns(), places=np.tile(rows + 1, sampled_epochs), notes=())
    if sampled_epochs == 1:
        return EpochRecording(columns, None)
    plan = shuffled_plan(columns, batch_size, sampled_epochs, seed, copies=sampled_epochs)
    return EpochRecording(columns, plan, (cost_note(columns, sampled_epochs),))
