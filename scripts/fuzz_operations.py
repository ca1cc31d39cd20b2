"""Fuzzes each operator that a captured graph may use. An operator that crashes its process must not be allowed.

The arguments have the types that the operator table allows: tensors of any dtype and shape, including empty ones, and
extreme numbers. The backward pass runs too. An exception is acceptable, but a signal or a timeout is a failure.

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
TIMEOUT_S = 60
_DIMENSIONS = (0, 1, 1, 2, 3, 4, 8)
_NUMBERS = (0, 1, 2, 3, -1, -2, 7, 100, 1 << 31, -(1 << 31))
_TYPES = ("float32",) * 6 + tuple(SIZES)
_STRINGS = (
    "none",
    "tanh",
    "mean",
    "sum",
    "amax",
    "reflect",
    "constant",
    "same",
    "floor",
    "ij,jk->ik",
    "ii",
    "a,a->",
    "",
)


def random_tensor(generator: random.Random, allow_empty: bool) -> Tensor:
    """Return a random tensor. Many are float32, so that some calls succeed."""
    shape = [generator.choice(_DIMENSIONS) or int(not allow_empty) for _ in range(generator.randint(0, 5))]
    value = (3 * torch.randn(shape)).to(getattr(torch, generator.choice(_TYPES)))
    return value.requires_grad_(value.dtype == torch.float32 and generator.random() < 0.7)


def random_argument(kind: str, generator: random.Random, allow_empty: bool) -> Any:
    """Return a random value for a type code of the operator table. `allow_empty` permits tensors without elements."""
    kind = kind.removesuffix("=")
    if len(kind) > 1:
        if kind[-1] == "?":
            return None if generator.random() < 0.4 else random_argument(kind[:-1], generator, allow_empty)
        return [random_argument(kind[:-1], generator, allow_empty) for _ in range(generator.randint(0, 4))]
    makers: dict[str, Callable[[], Any]] = {
        "T": lambda: random_tensor(generator, allow_empty),
        "i": lambda: generator.choice(_NUMBERS),
        "f": lambda: generator.choice((0.0, 0.5, 1.0, 1e-5, -1.0, float("inf"), float("nan"))),
        "n": lambda: generator.choice((0.5, 1, 2, -1, 0, 1 << 31, float("nan"))),
        "b": lambda: generator.random() < 0.5,
        "s": lambda: generator.choice(_STRINGS),
        "d": lambda: getattr(torch, generator.choice(tuple(SIZES))),
        "m": lambda: generator.choice((torch.contiguous_format, torch.preserve_format)),
        "D": lambda: torch.device("cpu"),
        "G": lambda: None,
    }
    return makers[kind]()


def attempt(operation: Operation, calls: int) -> int:
    """Call an operator with random arguments, and return how many calls gave a result."""
    function = function_of(operation.name)
    successes = 0
    allow_empty = operation.family in EMPTY_ALLOWED
    for seed in range(calls):
        generator = random.Random(f"{operation.name} {seed}")
        torch.manual_seed(seed)
        positional_types = operation.positional[
            : generator.randint(operation.required_count, len(operation.positional))
        ]
        keywords = {
            key: random_argument(kind, generator, allow_empty)
            for key, kind in operation.named.items()
            if generator.random() < 0.5
        }
        try:
            result = function(*[random_argument(kind, generator, allow_empty) for kind in positional_types], **keywords)
            outputs = [
                output
                for output in (result if isinstance(result, (list, tuple)) else [result])
                if isinstance(output, Tensor)
            ]
            successes += 1
            sum(output.sum() for output in outputs if output.requires_grad).backward()  # type: ignore[union-attr]
        except Exception:
            continue
    return successes


def fuzz_in_child(operation: Operation, calls: int) -> str:
    """Fuzz an operator in a child process. Return the name of the signal that killed it, a warning, or ""."""
    child = os.fork()
    if child == 0:
        resource.setrlimit(resource.RLIMIT_AS, (MEMORY_MAX_BYTES, MEMORY_MAX_BYTES))
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
        signal.alarm(TIMEOUT_S)
        os.dup2(os.open(os.devnull, os.O_WRONLY), 2)  # torch warns of thousands of odd arguments
        successes = attempt(operation, calls)
        os._exit(0 if successes else 1)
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
    crashes = 0
    for name in arguments.names or table:
        outcome = fuzz_in_child(table[name], arguments.calls)
        crashes += outcome.startswith("SIG")
        if outcome:
            print(f"{name}: {outcome}", flush=True)
    print(f"{crashes} crashed")
    return 1 if crashes else 0


if __name__ == "__main__":
    sys.exit(main())
