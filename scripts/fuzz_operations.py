"""Calls the operations of programs with odd arguments, each in a process of its own: what crashes must not be known.

Arguments are of the types that the table allows: tensors of any type and shape, empty ones too, and numbers beyond
every limit. The backward pass is tried as well. An error is an answer; a signal, or no end, is not.

    .venv/bin/python scripts/fuzz_operations.py [--calls 300] [--table FILE] [NAME ...]
"""

from __future__ import annotations

import argparse
import os
import random
import resource
import signal
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import torch
from torch import Tensor

from cyxnode.executor.program.check import EMPTY_ALLOWED
from cyxnode.executor.program.operations import SIZES, Operation, operations, read_operations
from cyxnode.executor.program.operators import function_of

MEMORY_MAX_BYTES = 4 << 30
SECONDS_MAX = 60
_SIDES = (0, 1, 1, 2, 3, 4, 8)
_NUMBERS = (0, 1, 2, 3, -1, -2, 7, 100, 1 << 31, -(1 << 31))
_TYPES = ("float32",) * 6 + tuple(SIZES)
_WORDS = ("none", "tanh", "mean", "sum", "amax", "reflect", "constant", "same", "floor", "ij,jk->ik", "ii", "a,a->", "")


def tensor(dice: random.Random, empty: bool) -> Tensor:
    """Of float32 as often as not, so that some calls go through."""
    shape = [dice.choice(_SIDES) or int(not empty) for _ in range(dice.randint(0, 5))]
    value = (3 * torch.randn(shape)).to(getattr(torch, dice.choice(_TYPES)))
    return value.requires_grad_(value.dtype == torch.float32 and dice.random() < 0.7)


def argument(kind: str, dice: random.Random, empty: bool) -> Any:
    """Of a type in the words of the table. `empty`: tensors may have no numbers."""
    kind = kind.removesuffix("=")
    if len(kind) > 1:
        if kind[-1] == "?":
            return None if dice.random() < 0.4 else argument(kind[:-1], dice, empty)
        return [argument(kind[:-1], dice, empty) for _ in range(dice.randint(0, 4))]
    makers: dict[str, Callable[[], Any]] = {
        "T": lambda: tensor(dice, empty),
        "i": lambda: dice.choice(_NUMBERS),
        "f": lambda: dice.choice((0.0, 0.5, 1.0, 1e-5, -1.0, float("inf"), float("nan"))),
        "n": lambda: dice.choice((0.5, 1, 2, -1, 0, 1 << 31, float("nan"))),
        "b": lambda: dice.random() < 0.5,
        "s": lambda: dice.choice(_WORDS),
        "d": lambda: getattr(torch, dice.choice(tuple(SIZES))),
        "m": lambda: dice.choice((torch.contiguous_format, torch.preserve_format)),
        "D": lambda: torch.device("cpu"),
        "G": lambda: None,
    }
    return makers[kind]()


def attempt(operation: Operation, calls: int) -> int:
    """How many calls gave a result."""
    function = function_of(operation.name)
    given = 0
    empty = operation.family in EMPTY_ALLOWED
    for seed in range(calls):
        dice = random.Random(f"{operation.name} {seed}")
        torch.manual_seed(seed)
        places = operation.places[: dice.randint(operation.needed, len(operation.places))]
        named = {key: argument(kind, dice, empty) for key, kind in operation.named.items() if dice.random() < 0.5}
        try:
            result = function(*[argument(kind, dice, empty) for kind in places], **named)
            found = [
                one for one in (result if isinstance(result, (list, tuple)) else [result]) if isinstance(one, Tensor)
            ]
            given += 1
            sum(one.sum() for one in found if one.requires_grad).backward()  # type: ignore[union-attr]
        except Exception:
            continue
    return given


def survives(operation: Operation, calls: int) -> str:
    """What became of the process: "" or the name of its signal."""
    child = os.fork()
    if child == 0:
        resource.setrlimit(resource.RLIMIT_AS, (MEMORY_MAX_BYTES, MEMORY_MAX_BYTES))
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
        signal.alarm(SECONDS_MAX)
        os.dup2(os.open(os.devnull, os.O_WRONLY), 2)  # torch warns of thousands of odd arguments
        given = attempt(operation, calls)
        os._exit(0 if given else 1)
    _, status = os.waitpid(child, 0)
    if os.WIFSIGNALED(status):
        return signal.Signals(os.WTERMSIG(status)).name
    return "" if os.WEXITSTATUS(status) == 0 else "no call went through"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("--calls", type=int, default=300)
    parser.add_argument("--table", type=Path, help="rows to try before they are added")
    parser.add_argument("names", nargs="*")
    arguments = parser.parse_args()
    torch.set_num_threads(1)
    table = read_operations(arguments.table) if arguments.table else operations()
    crashed = 0
    for name in arguments.names or table:
        ending = survives(table[name], arguments.calls)
        crashed += ending.startswith("SIG")
        if ending:
            print(f"{name}: {ending}", flush=True)
    print(f"{crashed} crashed")
    return 1 if crashed else 0


if __name__ == "__main__":
    sys.exit(main())
