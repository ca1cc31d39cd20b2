"""Calls of a program's operations as a stranger may write them: valid ones with something odd about them.

`operation_calls.tsv` has valid calls of each operation, most from PyTorch's tests; `{"T": [type, shape]}` is a tensor.
From a seed follow a call, the small program that holds it, and the numbers of its tensors.
"""

from __future__ import annotations

import copy
import json
import random
from functools import cache
from pathlib import Path
from typing import Any

import numpy as np
import torch
from torch import Tensor

from cyxnode.executor.program.operations import SIZES, operations
from support.training.small_programs import graph, node, value

ELEMENTS = 1 << 18  # of an operand. What takes long with so few does so by its arguments.
_ODD = (
    -1, 0, 1, 2, 3, 7, 64, 255, 4096, 1 << 16, 1 << 20, (1 << 31) - 1, 1 << 31, -2, -5, -(1 << 31), (1 << 63) - 1,
)  # fmt: skip
_NUMBERS = (0.0, -0.0, 1.0, -1.0, 0.5, 1e-30, 1e30, -1e308, {"float": "nan"}, {"float": "inf"}, {"float": "-inf"})
_WORDS = (
    "same", "valid", "constant", "reflect", "replicate", "circular", "floor", "trunc", "none", "tanh", "sum", "prod",
    "mean", "amax", "amin", "ortho", "forward", "ij,jk->ik", "ii", "...i->...", "ij->", "x",
)  # fmt: skip
_SIDES = (0, 1, 1, 2, 2, 3, 4, 5, 17)
_TAGS = ("T", "dtype", "device", "format", "float")


@cache
def valid_calls() -> dict[str, list[Any]]:
    """Arguments and named arguments of each operation."""
    found: dict[str, list[Any]] = {}
    for line in Path(__file__).with_name("operation_calls.tsv").read_text().splitlines()[1:]:
        name, call = line.split("\t")
        found.setdefault(name, []).append(json.loads(call))
    return found


def program_of(name: str, seed: int) -> dict[str, Any]:
    """The document of a model that does nothing but call `name`."""
    chance = random.Random(f"{name} {seed}")
    known = valid_calls().get(name)
    args, named = copy.deepcopy(chance.choice(known)) if known and chance.random() < 0.9 else _invented(chance, name)
    for _ in range(chance.choice((0, 1, 1, 1, 2, 2, 3, 5))):
        _spoil(chance, args if args and (not named or chance.random() < 0.8) else named)
    return document_of(name, args, named, chance)


def document_of(name: str, args: Any, named: Any, chance: random.Random | None = None) -> dict[str, Any]:
    """The same for one call as it is. `chance` decides which tensors are trained."""
    chance = chance or random.Random(0)
    tensors: list[Any] = []
    writes = operations()[name].family == "write" or name in ("batch_norm.default", "instance_norm.default")
    args, named = _placed(chance, args, tensors, writes), _placed(chance, named, tensors, writes)
    called = node(name, *args, result=["float32", []], **named)
    one = graph([called], len(tensors) + 1, x=["float32", [1]])
    return {"version": 1, "torch": "2.13", "tensors": tensors, "evaluation": one}


def numbers_of(dtype: str, shape: list[int], seed: int) -> Tensor:
    """Mostly what a model would hold, sometimes what no model should."""
    chance = np.random.default_rng(seed)
    kind: torch.dtype = getattr(torch, dtype)
    if kind.is_floating_point or kind.is_complex:
        numbers = chance.standard_normal(shape)
        if seed % 4 == 0:
            numbers = np.where(chance.random(shape) < 0.3, chance.choice([np.nan, np.inf, -np.inf, 0, 1e38]), numbers)
        return torch.from_numpy(np.asarray(numbers)).to(kind)
    odd = seed % 3 == 0
    whole = (
        chance.choice([-(1 << 63), -100, -1, 0, 1, 5, 1 << 31, 1 << 62], shape) if odd else chance.integers(0, 3, shape)
    )
    return torch.from_numpy(np.asarray(whole)).to(kind)


def _invented(chance: random.Random, name: str) -> tuple[list[Any], dict[str, Any]]:
    row = operations()[name]
    places = row.positional[: chance.randint(row.required_count, len(row.positional))]
    sides = [chance.choice(_SIDES) for _ in range(chance.randint(0, 4))]
    named = {key: _argument(chance, kind, sides) for key, kind in row.named.items() if chance.random() < 0.5}
    return [_argument(chance, kind, sides) for kind in places], named


def _argument(chance: random.Random, kind: str, sides: list[int]) -> Any:
    """Something of a type of the table."""
    if kind.endswith("?"):
        return None if len(kind) == 1 or chance.random() < 0.3 else _argument(chance, kind[:-1], sides)
    if len(kind) > 1:
        return [_argument(chance, kind[:-1], sides) for _ in range(chance.choice((0, 1, 2, 2, 3, 4)))]
    match kind:
        case "T":
            shape = sides if chance.random() < 0.7 else sides[chance.randint(0, len(sides)) :]
            return {"T": [chance.choice(("float32", "float32", "float32", *SIZES)), shape]}
        case "i":
            return chance.choice((0, 1, 1, 2, -1, *_ODD))
        case "f" | "n":
            return chance.choice((*_NUMBERS, 1, 2))
        case "b":
            return chance.random() < 0.5
        case "s":
            return chance.choice(_WORDS)
        case "d":
            return {"dtype": chance.choice(list(SIZES))}
        case "D":
            return {"device": 0}
        case _:
            return {"format": chance.choice(("contiguous_format", "preserve_format"))}


def _spoil(chance: random.Random, place: Any) -> None:
    """Change one thing somewhere within."""
    while place:
        key = chance.choice(list(place) if isinstance(place, dict) else range(len(place)))
        old = place[key]
        if isinstance(old, dict) and "T" in old:
            old["T"] = _spoilt_form(chance, *old["T"])
            return
        if isinstance(old, list) and (chance.random() < 0.2 or not old):
            place[key] = [*old, *(old[-1:] or [1])] if chance.random() < 0.5 else old[1:]
            return
        if isinstance(old, list):
            place = old
            continue
        place[key] = _other(chance, key, old)
        return


def _spoilt_form(chance: random.Random, dtype: str, shape: list[int]) -> list[Any]:
    if chance.random() < 0.3:
        return [chance.choice(list(SIZES)), shape]
    place = chance.randint(0, len(shape))
    kept = shape[place + 1 :] if chance.random() < 0.7 else shape[place:]
    return [dtype, [*shape[:place], *([chance.choice(_SIDES)] if chance.random() < 0.8 else []), *kept]]


def _other(chance: random.Random, key: object, old: Any) -> Any:
    if isinstance(old, str):
        return chance.choice(list(SIZES) if old in SIZES else _WORDS)
    if isinstance(old, bool):
        return not old
    if isinstance(old, int):
        return old + chance.choice((-1, 1)) if chance.random() < 0.3 else chance.choice(_ODD)
    if isinstance(old, float) or (isinstance(old, dict) and "float" in old):
        return chance.choice(_NUMBERS)
    return None if old is not None else chance.choice((0, 1, 0.5, {"T": ["float32", [3]]}, [1, 1], True))


def _placed(chance: random.Random, found: Any, tensors: list[Any], writes: bool) -> Any:
    """The same with tensors among the model's, referred to by number."""
    if isinstance(found, dict) and "T" in found:
        dtype, shape = found["T"]
        kind = "written" if writes else "trained" if dtype == "float32" and chance.random() < 0.8 else "fixed"
        tensors.append([f"t{len(tensors)}", dtype, shape, kind])
        return value(len(tensors) - 1)
    if isinstance(found, dict) and not set(found) & set(_TAGS):
        return {key: _placed(chance, one, tensors, writes) for key, one in found.items()}
    return [_placed(chance, one, tensors, writes) for one in found] if isinstance(found, list) else found
