"""Lets a later command check the frozen tensors that a job file rebuilds, which are not part of the job's result.

`submit train` runs the file under a fresh seed, and adds a tensor to the result with that seed and a fingerprint of
each frozen tensor. Loading the result runs the file under the same seed, and fails if a fingerprint differs.
"""

from __future__ import annotations

import random
import zlib
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field

import numpy as np
import torch
from torch import Tensor, nn

from ...executor.data.tensors import Array
from ...protocol.errors import LocalError
from ..capture.placeholders import has_values
from .module import unsaved_tensors

RECORD = "cyxnode:frozen"
"""The name of the record, a float32 tensor with three columns.

The first row holds the seed. Each other row holds a hash of a tensor's name and shape, and its two-number fingerprint.
"""
_FLOAT32_INTEGER_LIMIT = 1 << 24  # Integers below this are exact in float32.
_SAMPLE_SIZE = 4_096  # The approximate number of values sampled for a fingerprint.
_TOLERANCE = 1e-3  # Another machine may round a table of constants differently.


def new_seed() -> int:
    """Draw a seed that fits in a record. PyTorch's generator is used, so a seeded program stays reproducible."""
    return int(torch.randint(_FLOAT32_INTEGER_LIMIT, ()))


@contextmanager
def seeded(seed: int) -> Iterator[None]:
    """Temporarily seed the generators of PyTorch, NumPy and Python, and restore their states on exit."""
    rng_states = torch.get_rng_state(), np.random.get_state(), random.getstate()
    torch.manual_seed(seed)
    np.random.seed(seed)
    random.seed(seed)
    try:
        yield
    finally:
        torch.set_rng_state(rng_states[0])
        np.random.set_state(rng_states[1])
        random.setstate(rng_states[2])


@dataclass(frozen=True, slots=True)
class FrozenRecord:
    """An `Attach` callback for `capture` that builds the record of a model created under `seed`."""

    model: nn.Module
    seed: int
    has_own_seed: bool  # whether the file has replaced the seed of PyTorch
    kept: Mapping[str, Tensor] = field(default_factory=dict)  # frozen tensors that the result holds itself

    def __call__(self, fixed: Mapping[str, Tensor]) -> dict[str, Tensor]:
        return {**self.kept, **self._record({name: fixed[name] for name in fixed.keys() - self.kept.keys()})}

    def _record(self, fixed: Mapping[str, Tensor]) -> dict[str, Tensor]:
        saved_names = fixed.keys() & self.model.state_dict(keep_vars=True).keys()
        # A complete state dict loads with strict=True, and a record would break that, so add one only if needed.
        names = (
            saved_names
            if self.has_own_seed
            else saved_names | {name for name, tensor in fixed.items() if tensor.numel() > 1}
        )
        if not any(has_values(fixed[name]) for name in names):
            return {}
        registered = {name for name, _ in (*self.model.named_parameters(), *self.model.named_buffers())}
        recorded_tensors = {
            name: tensor for name, tensor in _tensors(self.model).items() if name in fixed or name not in registered
        }
        rows = [
            (self.seed, 0.0, 0.0),
            *((_key(name, tensor), *_fingerprint(tensor)) for name, tensor in recorded_tensors.items()),
        ]
        return {RECORD: torch.tensor(rows, dtype=torch.float32)}


def recorded_seed(weights: Mapping[str, Array]) -> int | None:
    """Return the seed stored in a result, or None if the result has no record."""
    return int(rows[0][0]) if (rows := _rows(weights)) else None


def check_frozen(model: nn.Module, weights: Mapping[str, Array]) -> None:
    """Raise LocalError if a frozen tensor of the model is not the one that `weights` were trained with."""
    fingerprints: dict[float, list[tuple[float, float]]] = {}
    for key, projection, norm in _rows(weights)[1:]:
        fingerprints.setdefault(key, []).append((projection, norm))
    for name, tensor in _tensors(model).items():
        if name not in weights and (candidates := fingerprints.get(_key(name, tensor))):
            fingerprint = _fingerprint(tensor)
            if not any(
                np.allclose(fingerprint, candidate, rtol=0, atol=_TOLERANCE * candidate[1]) for candidate in candidates
            ):
                message = "is frozen, so the weights file leaves it out, and it has other values than in the training"
                fix = "build it as the training did; if it is random, give its generator a seed and train again"
                raise LocalError(message, field=f"model.{name}", fix=fix)


def _rows(weights: Mapping[str, Array]) -> list[list[float]]:
    if (record := weights.get(RECORD)) is None:
        return []
    if (
        record.dtype != np.float32
        or record.shape[1:] != (3,)
        or not len(record)
        or not 0 <= record[0, 0] < _FLOAT32_INTEGER_LIMIT
    ):
        raise LocalError(f"its tensor {RECORD} is damaged", field="weights", fix="give the file that the job produced")
    rows: list[list[float]] = record.tolist()
    return rows


def _tensors(model: nn.Module) -> dict[str, Tensor]:
    tensors = {**dict(model.named_parameters()), **dict(model.named_buffers()), **unsaved_tensors(model)}
    return {name: tensor for name, tensor in tensors.items() if has_values(tensor) and tensor.layout == torch.strided}


def _key(name: str, tensor: Tensor) -> int:
    return zlib.crc32(f"{name} {list(tensor.shape)}".encode()) % _FLOAT32_INTEGER_LIMIT


def _fingerprint(tensor: Tensor) -> tuple[float, float]:
    """Return a fixed projection and the norm of a sample of the tensor's values."""
    flat = tensor.detach().flatten()
    sample = flat[:: len(flat) // _SAMPLE_SIZE | 1].cpu()
    values = (sample.abs() if sample.is_complex() else sample).float().nan_to_num().double().asinh()
    return float(values @ torch.arange(len(values), dtype=torch.float64).square().cos()), float(values.norm())
