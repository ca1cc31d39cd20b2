"""Lets a later command rebuild the frozen tensors of a job file, which a result leaves out.

They may be random. So `submit train` runs the file under a seed of its own, and the result has one further tensor with
that seed and a fingerprint of each frozen tensor. Whatever loads the result runs the file under the same seed, and
refuses it if a fingerprint differs all the same.
"""

from __future__ import annotations

import random
import zlib
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass

import numpy as np
import torch
from torch import Tensor, nn

from ...executor.data.tensors import Array
from ...protocol.errors import LocalError
from ..capture.placeholders import has_numbers
from .module import unsaved_tensors

RECORD = "cyxnode:frozen"
"""Rows of three float32: the seed, then for each tensor a hash of its name and shape, and two of its values."""
_EXACT = 1 << 24  # float32 holds the whole numbers below it
_SAMPLE = 4_096  # values of a tensor that count
_ROUNDING = 1e-3  # another machine may compute a table of constants with other last bits


def new_seed() -> int:
    """One that a record can hold. It is drawn by PyTorch, so a program that has seeded that stays reproducible."""
    return int(torch.randint(_EXACT, ()))


@contextmanager
def seeded(seed: int) -> Iterator[None]:
    """Seeds the generators of PyTorch, numpy and Python, and gives the caller its own back afterwards."""
    before = torch.get_rng_state(), np.random.get_state(), random.getstate()
    torch.manual_seed(seed)
    np.random.seed(seed)
    random.seed(seed)
    try:
        yield
    finally:
        torch.set_rng_state(before[0])
        np.random.set_state(before[1])
        random.setstate(before[2])


@dataclass(frozen=True, slots=True)
class FrozenRecord:
    """Makes the record of a model whose job file has just run under `seed`; an `Attach` for `capture`."""

    model: nn.Module
    seed: int
    has_own_seed: bool  # whether the file has replaced the seed of PyTorch

    def __call__(self, fixed: Mapping[str, Tensor]) -> dict[str, Tensor]:
        saved = fixed.keys() & self.model.state_dict(keep_vars=True).keys()
        # a result that has the whole state dict loads with strict=True, and keeps doing so unless it needs the seed
        names = saved if self.has_own_seed else saved | {name for name, one in fixed.items() if one.numel() > 1}
        if not any(has_numbers(fixed[name]) for name in names):
            return {}
        registered = {name for name, _ in (*self.model.named_parameters(), *self.model.named_buffers())}
        used = {name: one for name, one in _tensors(self.model).items() if name in fixed or name not in registered}
        rows = [(self.seed, 0.0, 0.0), *((_key(name, one), *_fingerprint(one)) for name, one in used.items())]
        return {RECORD: torch.tensor(rows, dtype=torch.float32)}


def recorded_seed(weights: Mapping[str, Array]) -> int | None:
    """None if the result has no record."""
    return int(rows[0][0]) if (rows := _rows(weights)) else None


def check_frozen(model: nn.Module, weights: Mapping[str, Array]) -> None:
    """Raises LocalError if a frozen tensor of the model is not the one that `weights` were trained with."""
    recorded: dict[float, list[tuple[float, float]]] = {}
    for key, projection, norm in _rows(weights)[1:]:
        recorded.setdefault(key, []).append((projection, norm))
    for name, tensor in _tensors(model).items():
        if name not in weights and (known := recorded.get(_key(name, tensor))):
            own = _fingerprint(tensor)
            if not any(np.allclose(own, one, rtol=0, atol=_ROUNDING * one[1]) for one in known):
                message = "is frozen, so the weights file leaves it out, and it has other values than in the training"
                fix = "build it as the training did; if it is random, give its generator a seed and train again"
                raise LocalError(message, field=f"model.{name}", fix=fix)


def _rows(weights: Mapping[str, Array]) -> list[list[float]]:
    if (record := weights.get(RECORD)) is None:
        return []
    if record.dtype != np.float32 or record.shape[1:] != (3,) or not len(record) or not 0 <= record[0, 0] < _EXACT:
        raise LocalError(f"its tensor {RECORD} is damaged", field="weights", fix="give the file that the job produced")
    rows: list[list[float]] = record.tolist()
    return rows


def _tensors(model: nn.Module) -> dict[str, Tensor]:
    found = {**dict(model.named_parameters()), **dict(model.named_buffers()), **unsaved_tensors(model)}
    return {name: one for name, one in found.items() if has_numbers(one) and one.layout == torch.strided}


def _key(name: str, tensor: Tensor) -> int:
    return zlib.crc32(f"{name} {list(tensor.shape)}".encode()) % _EXACT


def _fingerprint(tensor: Tensor) -> tuple[float, float]:
    """A projection and the norm of some of its values."""
    flat = tensor.detach().flatten()
    sample = flat[:: len(flat) // _SAMPLE | 1].cpu()
    values = (sample.abs() if sample.is_complex() else sample).float().nan_to_num().double().asinh()
    return float(values @ torch.arange(len(values), dtype=torch.float64).square().cos()), float(values.norm())
