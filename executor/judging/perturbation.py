"""How much of a gradient rounding decides: it is computed again while all operands of all operations move a little.

Moving the weights alone would not do. Whoever writes an order could let its gradient hang on the last bits of something
that no weight touches, and so have honest machines reject one another's work.
"""

from __future__ import annotations

import math
import random
from collections.abc import Callable, Generator, Mapping, Sequence
from functools import cache, partial
from typing import Any, cast

import torch
from torch import Tensor
from torch.utils._python_dispatch import TorchDispatchMode

from ...protocol.errors import OrderAtFault
from ...protocol.limits.verification import PERTURBED_RUNS_MAX
from .operand_copies import changed_copy, write_changed
from .port import State

REPETITIONS = PERTURBED_RUNS_MAX
SWAYINGS = 3
"""Enough that hardly one number in a hundred million moves less than a 512th of its usual way in all of them."""
MOVED = 2e-7
"""Relative standard deviation: about two units in the last place of float32, as sums in another order bring about."""
DITHER, COARSE_DITHER = 2.0**-11, 2.0**-8  # the same for bf16, whose own rounding error is about 2^-9


DRAWN = 2**18
"""Numbers that are drawn at once. An operand takes as many as it has, from any place on, and a large one several
stretches: to draw for each operand takes longer than the gradient itself."""


_STRETCH = DRAWN // 2 + 1  # odd, so that the rows of a matrix do not move alike


class Noise:
    """Factors that are nearly 1, for one repetition after another."""

    def __init__(self, seed: int, moved: float = MOVED) -> None:
        self._moved = moved
        self._places = random.Random(seed)
        self._source = torch.Generator().manual_seed(seed)
        self._drawn: dict[tuple[torch.device, torch.dtype], Tensor] = {}

    def like(self, value: Tensor) -> Tensor:
        """One for each number of `value`."""
        kind = value.device, value.dtype
        if kind not in self._drawn:
            self._drawn[kind] = self._draw(DRAWN, value)
        if value.numel() <= _STRETCH:
            return self._some(kind, value.numel()).view(value.shape)
        left = [_STRETCH] * (value.numel() // _STRETCH) + [value.numel() % _STRETCH]
        return torch.cat([self._some(kind, count) for count in left]).view(value.shape)

    def one_of(self, *values: float) -> float:
        """Any of them."""
        return self._places.choice(values)

    def _some(self, kind: tuple[torch.device, torch.dtype], count: int) -> Tensor:
        at = self._places.randrange(DRAWN - count)
        return self._drawn[kind][at : at + count]

    def _draw(self, count: int, like: Tensor) -> Tensor:
        # on the CPU, so that a seed means the same on every device
        noise = torch.randn(count, generator=self._source, dtype=like.dtype)
        return noise.mul_(self._moved).add_(1).to(like.device)


class PerturbedOperands(TorchDispatchMode):  # type: ignore[no-untyped-call]
    """While it is active, no operation sees its operands quite as they are."""

    def __init__(self, noise: Noise) -> None:
        super().__init__()  # type: ignore[no-untyped-call]
        self._noise = noise

    @classmethod
    def _should_skip_dynamo(cls) -> bool:
        # else torch imports its compiler at the first operation (1.5 s, 80 MB), only to switch it off
        return False

    def __torch_dispatch__(
        self, func: Any, types: Sequence[type], args: tuple[Any, ...] = (), kwargs: Mapping[str, Any] | None = None
    ) -> Any:
        if func.overloadpacket.__name__ in ("native_batch_norm", "cudnn_batch_norm"):
            # they write to the running statistics, which their schemas do not say: copies would lose the update
            return func(*map(self._move, args[:3]), *args[3:], **(kwargs or {}))
        move = self._move_shared if func.overloadpacket.__name__.startswith("_scaled_dot_product") else self._move
        moved = args if _keeps_operands(func) or _counts(kwargs) else [move(value) for value in args]
        if func.overloadpacket.__name__ in _OF_PROBABILITIES:
            moved = [_up_to_one(*pair) for pair in zip(args, moved, strict=True)]
        if func is torch.ops.aten._log_softmax_backward_data.default and args[1].dtype == torch.float32:
            # a log-probability near 0 is the logarithm of a sum near 1, so its error does not shrink with it
            copy = cast(Tensor, moved[1])
            write_changed(copy, lambda piece: piece + (self._noise.like(piece) - 1), copy)
        if "convolution" in func.overloadpacket.__name__:
            infinite = self._noise.one_of(0.0, math.nan)
            moved = [_without_infinity(value, infinite) for value in moved]
        if not func.overloadpacket.__name__.startswith("gelu"):
            return func(*moved, **(kwargs or {}))
        within = _within_gelu(*args) * (self._noise.like(args[0]) - 1)
        return func(*moved, **(kwargs or {})).add_(within)

    def _move(self, value: object) -> object:
        if isinstance(value, list | tuple):
            return [self._move(each) for each in value]
        if not isinstance(value, Tensor) or not value.is_floating_point():
            return value
        return changed_copy(value, lambda piece: piece * self._noise.like(piece))

    def _move_shared(self, value: object) -> object:
        """An operand of fused attention. A mask that examples or heads share stays one matrix: they never meet."""
        if not isinstance(value, Tensor) or value.dim() != 4 or 0 not in value.stride()[:2]:
            return self._move(value)
        shared = value[tuple(slice(None if stride else 1) for stride in value.stride()[:2])]
        return cast(Tensor, self._move(shared)).expand(value.shape)


class Dithered(PerturbedOperands):  # type: ignore[no-untyped-call]
    """Shakes float32 operands, and makes bf16 round as another machine might.

    Noise before each cast to bf16 flips some of its roundings, and all later ones then fall anew, with errors of the
    usual size. `coarse` also moves every bf16 operand by about one unit in the last place: more than any kernel does.
    """

    def __init__(self, seed: int, *, coarse: bool = False) -> None:
        super().__init__(Noise(seed))
        self._before_cast = Noise(seed + 1, DITHER)
        self._of_operand = Noise(seed + 2, COARSE_DITHER) if coarse else None

    def __torch_dispatch__(
        self, func: Any, types: Sequence[type], args: tuple[Any, ...] = (), kwargs: Mapping[str, Any] | None = None
    ) -> Any:
        rounds = func is torch.ops.aten._to_copy.default and (kwargs or {}).get("dtype") == torch.bfloat16
        if rounds and args[0].dtype == torch.float32:
            rounded = torch.empty_like(args[0], dtype=torch.bfloat16)
            return write_changed(args[0], partial(_dithered, noise=self._before_cast), rounded)
        return super().__torch_dispatch__(func, types, args, kwargs)

    def _move(self, value: object) -> object:
        if not isinstance(value, Tensor) or value.dtype != torch.bfloat16:
            return super()._move(value)
        return value if self._of_operand is None else changed_copy(value, partial(_dithered, noise=self._of_operand))


def _dithered(value: Tensor, noise: Noise) -> Tensor:
    """Numbers moved in float32 and then rounded to bf16. The largest one, which masks use, does not become infinite."""
    value = value.float()
    moved = (value * noise.like(value)).bfloat16()
    return torch.where(moved.isfinite(), moved, value.bfloat16())


_DECIDING = (
    "eq", "ne", "lt", "le", "gt", "ge", "floor", "ceil", "trunc", "round", "argmax", "argmin",
    "max_pool2d_with_indices",
)  # fmt: skip


_OF_PROBABILITIES = ("binary_cross_entropy", "binary_cross_entropy_backward")


def _within_gelu(first: Tensor, x: Tensor | None = None) -> Tensor:
    """How large the numbers are that cancel within this operation: x and x · tanh(…), or what its gradient makes of
    them. At -5 hardly anything is left of them, and machines disagree about half of it."""
    return (first if x is None else first * (1 + x * x) / 2) / 2


def _without_infinity(value: object, instead: float) -> object:
    """Beside the zeros of a padding it makes what is no number, but for machines that leave these out."""
    if not isinstance(value, Tensor) or not value.is_floating_point():
        return value
    return torch.nan_to_num(value, nan=math.nan, posinf=instead, neginf=instead)


def _up_to_one(value: object, moved: object) -> object:
    """A label of 1 is that on every machine, and there is no probability above it."""
    if not isinstance(value, Tensor) or not isinstance(moved, Tensor):
        return moved
    return torch.where(value < 1, moved.clamp(max=1), value)


@cache
def _keeps_operands(func: Any) -> bool:
    """Views and writes must have the very tensors that they are given. And what only decides rounds nothing: its
    operands have moved where they were computed, and where they are data they are the same everywhere. Nor does a
    lookup round, and its table may have gigabytes."""
    name = func.overloadpacket.__name__
    return name in _DECIDING or name == "embedding" or any(one.alias_info for one in func._schema.arguments)


def _counts(named: Mapping[str, Any] | None) -> bool:
    """Whether an operation makes whole numbers of its operand, which is another way to decide."""
    kind = named.get("dtype") if named else None
    return isinstance(kind, torch.dtype) and not kind.is_floating_point and not kind.is_complex


def rounding(
    attempt: Callable[[], State], found: State, seed: int, repetitions: int = REPETITIONS
) -> Generator[None, None, State | None]:
    """The largest change under shaking of each number that `attempt` has `found`; None if some repetition cannot be
    computed."""
    noise = {name: torch.zeros_like(value) for name, value in found.items()}
    shaken = PerturbedOperands(Noise(seed))
    for _ in range(repetitions):
        yield
        try:
            with shaken:
                again = attempt()
        except OrderAtFault:
            return None
        for name, largest in noise.items():
            torch.maximum(largest, (again[name] - found[name]).abs_(), out=largest)
    return noise


def failures(attempt: Callable[[], object], seed: int) -> Generator[None, None, int]:
    """How many of the repetitions end with the order at fault."""
    failed = 0
    shaken = Dithered(seed, coarse=True)
    for _ in range(REPETITIONS):
        yield
        try:
            with shaken:
                attempt()
        except OrderAtFault:
            failed += 1
    return failed


def run_perturbed(attempt: Callable[[], object], seed: int) -> Generator[None, None, bool]:
    """Let numbers sway as rounding moves them, see `Training.sway`. Returns whether that could be computed."""
    shaken = PerturbedOperands(Noise(seed))
    for _ in range(SWAYINGS):
        yield
        try:
            with shaken:
                attempt()
        except OrderAtFault:
            return False
    return True
