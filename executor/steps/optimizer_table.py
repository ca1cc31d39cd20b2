"""The optimizer settings of an order as a table: one column for each parameter group, one row for each step.

A buyer runs its own optimizer and scheduler objects ahead of time and sends the numbers, so no scheduler code reaches a
node, and every machine reads the same bits. The blob is safetensors: `group` gives each trained tensor's column, and
each setting is a float64 matrix, with a single row if it never changes.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import NoReturn

import numpy as np
from numpy.typing import NDArray

from ...protocol.errors import LocalError
from ...protocol.order import OptimizerName
from ..data.tensors import BadTensors, read_tensors, write_tensors
from ..optimizers.base import Matrix
from ..optimizers.registry import OPTIMIZERS

TABLE_MAX_BYTES = 64 * 1024**2  # every juror downloads it
_HEADER_MAX_BYTES = 4_096
RATE_MIN = 1e-20
"""The smallest nonzero learning rate. Far below it, float32 is too imprecise for the update to be verified."""


@dataclass(frozen=True, slots=True)
class OptimizerTable:
    """Hyperparameters by step and parameter group. `group` gives each trainable tensor's column, in graph order."""

    group: NDArray[np.int64]
    settings: Mapping[str, Matrix]

    @property
    def groups(self) -> int:
        """The number of parameter groups."""
        return int(self.settings["lr"].shape[1])

    @property
    def nbytes(self) -> int:
        """The total size of the table's arrays."""
        return self.group.nbytes + sum(matrix.nbytes for matrix in self.settings.values())

    def row(self, step: int) -> list[dict[str, float]]:
        """Return each group's settings at `step`. Steps beyond the table use its last row."""
        rows = [matrix[min(step, len(matrix) - 1)].tolist() for matrix in self.settings.values()]
        return [dict(zip(self.settings, values, strict=True)) for values in zip(*rows, strict=True)]

    def at_steps(self, steps: NDArray[np.int64]) -> OptimizerTable:
        """Return a table with only the rows for `steps`."""
        rows = {name: matrix if len(matrix) == 1 else matrix[steps] for name, matrix in self.settings.items()}
        return OptimizerTable(self.group, rows)

    def encode(self) -> bytes:
        """Serialize the table as the blob that an order references."""
        return write_tensors({"group": self.group, **self.settings})


def read_table(blob: bytes | memoryview, optimizer: OptimizerName, *, tensors: int, steps: int) -> OptimizerTable:
    """Parse an untrusted table for a job with the given numbers of trainable tensors and steps.

    Raises LocalError if the table is invalid.
    """
    if len(blob) > TABLE_MAX_BYTES:
        _refuse(f"has {len(blob) >> 20} MiB of settings, and {TABLE_MAX_BYTES >> 20} are allowed")
    try:
        arrays = read_tensors(blob, _HEADER_MAX_BYTES)
    except BadTensors as error:
        _refuse(str(error))
    optimizer_class = OPTIMIZERS[optimizer]
    names = tuple(optimizer_class.ranges)
    if arrays.keys() != {"group", *names}:
        _refuse(f"does not have exactly the settings of {optimizer}: {', '.join(names)}")
    group = arrays["group"]
    if group.dtype != np.int64 or group.shape != (tensors,) or not tensors:
        _refuse(f"does not give each of {tensors} trained tensors a group")
    group_ids = np.unique(group)
    count = len(group_ids)
    if group_ids[0] != 0 or group_ids[-1] != count - 1:
        _refuse("has a group without tensors")
    for name in names:
        matrix = arrays[name]
        (low, high) = optimizer_class.ranges[name]
        if matrix.dtype != np.float64 or matrix.shape not in ((1, count), (steps, count)):
            _refuse(f"does not have {name} for {count} groups and {steps} steps")
        if not low <= matrix.min() <= matrix.max() <= high:
            _refuse(f"has {name} outside of {low:g} to {high:g}")
    if ((arrays["lr"] > 0) & (arrays["lr"] < RATE_MIN)).any():
        _refuse(f"has a learning rate between 0 and {RATE_MIN:g}")
    if reason := optimizer_class.why_invalid(arrays):
        _refuse(reason)
    return OptimizerTable(group, {name: arrays[name] for name in names})


def _refuse(message: str) -> NoReturn:
    raise LocalError(message, field="optimizer_table", fix="create the order again")
