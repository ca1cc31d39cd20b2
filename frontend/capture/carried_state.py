"""Refuses a step whose results depend on Python state that earlier steps have left: a graph would freeze that state.

Numbers cannot show this, since a term may begin at step 1,000 or be zero for the first weights. So steps are compared
by their dataflow: every result gets a digest of the calls and arguments that made it. The first step is compared with
the second, and with later ones, for which the counters are advanced. State that no result reads, such as a log, and
caches of constants make no difference to a digest, and are allowed.
"""

from __future__ import annotations

import io
import itertools
import math
import operator
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import redirect_stdout
from dataclasses import dataclass
from hashlib import sha256
from numbers import Real
from types import GeneratorType
from typing import Any

import numpy as np
import torch
from torch import Tensor
from torch.overrides import TorchFunctionMode
from torch.utils import _pytree as pytree
from torch.utils.weak import WeakIdKeyDictionary

from ...protocol.errors import LocalError
from ...protocol.limits.compute import STEPS_MAX
from .placeholders import has_numbers
from .python_state import Holder, PythonState
from .questions import is_random
from .step import TrainingStep
from .untouched import small_arrays

_PROBES_MAX = 24  # later steps that are tried; each costs a forward pass
_GROWTH_MAX = 4_096  # items by which a growing list is lengthened


class StateWatch:
    """Notices whether steps change Python state."""

    def __init__(self, step: TrainingStep) -> None:
        self._step = step
        self._state = PythonState(step)
        self._marks = _marks(self._state)

    def check(self, batch: Mapping[str, Tensor], begin: Callable[[], None]) -> None:
        """Call after some steps. `begin` brings back the state before them. Raises LocalError."""
        moved = [key for key, mark in _marks(self._state).items() if mark != self._marks[key]]
        for name, value in map(self._state.objects.__getitem__, moved):
            if isinstance(value, Iterator):  # it can be neither rewound nor advanced without harm
                raise _refusal([name])
        if changed := [*self._state.changed(), *(self._state.objects[key][0] for key in moved)]:
            begin()
            with redirect_stdout(io.StringIO()):
                _compare_steps(self._step, batch, changed)


def _marks(state: PythonState) -> dict[int, object]:
    """Of each object that changes within itself, something that tells."""
    marks: dict[int, object] = {id(one): one.tobytes() for one in small_arrays(state)}
    for key, (_, value) in state.objects.items():
        if isinstance(value, Tensor):
            marks[key] = 0 if value.is_inference() or isinstance(value, torch.nn.Parameter) else value._version
        elif isinstance(value, GeneratorType):
            frame = value.gi_frame
            marks[key] = frame and (frame.f_lasti, *map(_text, frame.f_locals.values()))
        elif isinstance(value, Iterator):
            marks[key] = repr(value) if isinstance(value, itertools.count) else operator.length_hint(value)
    root = next(iter(state.objects.values()))[1]
    return marks | dict.fromkeys(marks.keys() & map(id, root.buffers()), 0)


def _compare_steps(step: TrainingStep, batch: Mapping[str, Tensor], changed: Sequence[str]) -> None:
    flow = _Dataflow(step, batch)
    first = flow.next_step()
    after_first = _numbers(PythonState(step))
    if flow.next_step() != first:
        raise _refusal(changed)
    counters = [
        _Counter(name, value, value - after_first[name][2])
        for name, (_, _, value) in _numbers(PythonState(step)).items()
        if name in after_first and np.shape(value) == np.shape(after_first[name][2])
        if np.any(value != after_first[name][2])
    ]
    ahead = [0, 100, STEPS_MAX] if counters else []
    tried = set[int]()
    while ahead and len(tried) < _PROBES_MAX:
        tried.add(steps := ahead.pop(0))
        places = _numbers(PythonState(step))  # a step may have replaced what holds a counter
        for counter in counters:
            if counter.name in places:
                counter.advance(steps, *places[counter.name][:2])
        try:
            same = flow.next_step() == first
        except Exception:  # as for a table of values by step, which has ended
            same = False
        if not same:
            raise _refusal([counter.name for counter in counters])
        turning = {one for counter in counters for one in counter.turning_points if 0 < one < STEPS_MAX}
        ahead = sorted({*ahead, *(turning if steps == 0 else ())} - tried)


def _refusal(names: Sequence[str]) -> LocalError:
    first, *others = dict.fromkeys(names)
    message = "changes from step to step, but is neither a parameter nor a buffer"
    message += f"; so does {', '.join(others[:3])}" if others else ""
    fix = "register it with register_buffer, as a tensor that the step updates in place"
    return LocalError(message, field=first, fix=fix)


def _numbers(state: PythonState) -> dict[str, tuple[Holder, Any, Any]]:
    """All that may count steps, by name: numbers, small arrays, and the lengths of lists, whose key is the holder."""
    found: dict[str, tuple[Holder, Any, Any]] = {}
    arrays = set(map(id, small_arrays(state)))
    for holder, items in state.held:
        if holder.kind in (list, deque):
            found[f"len({holder.name})"] = holder, holder, len(items)
        for key, value in items if holder.kind is not set else ():
            if id(value) in arrays and value.dtype.kind in "iuf":
                found[holder.name_of(key)] = holder, key, value.copy()
            elif isinstance(value, Real) and not isinstance(value, bool) and math.isfinite(value):
                found[holder.name_of(key)] = holder, key, value
    return found


@dataclass(slots=True)
class _Counter:
    """A number that each step changes by `stride`, and that is `value` after the second."""

    name: str
    value: Any
    stride: Any
    turning_points: frozenset[int] = frozenset()  # steps from there at which a comparison may come out differently

    def advance(self, steps: int, holder: Holder, key: Any) -> None:
        value = self.value + steps * self.stride
        if key is holder:
            items = holder.target
            items.extend(list(items)[-1:] * (min(value, self.value + _GROWTH_MAX) - len(items)))
        else:
            holder.put(key, _watched(value, self._compared) if type(value) in (int, float) else value)

    def _compared(self, distance: float) -> None:
        if math.isfinite(steps := distance / self.stride):
            self.turning_points |= {math.ceil(steps) + near for near in (-1, 0, 1)}


def _watched(value: float, report: Callable[[float], None]) -> Any:
    """The same number. It reports its distance to what it is compared with, and to the next multiple of a modulus."""

    def method(name: str) -> Callable[[Any, Any], Any]:
        def call(_: Any, other: Any) -> Any:
            result = getattr(operator, name)(value, other)
            if type(other) not in (int, float):
                return result
            if name in ("add", "sub"):
                return _watched(result, report)
            if name == "mod":
                report(other - result)
                return _watched(result, report)
            if name == "floordiv":
                return _watched(result, lambda distance: report(distance * other))
            report(other - value)
            return result

        return call

    names = "add", "sub", "mod", "floordiv", "eq", "ne", "lt", "le", "gt", "ge"
    methods = {f"__{name}__": method(name) for name in names}
    return type("Watched", (type(value),), {**methods, "__hash__": type(value).__hash__})(value)


class _Dataflow(TorchFunctionMode):
    """Gives a digest to each tensor that is computed from the batch, the module's tensors or random numbers.
    Any other tensor is a constant, and stands for its values."""

    def __init__(self, step: TrainingStep, batch: Mapping[str, Tensor]) -> None:
        super().__init__()
        self._step = step
        self._batch = batch
        self._digests: Any = WeakIdKeyDictionary()
        """Each with whether the tensor would be another one in another step."""
        self._read: set[str] = set()
        self._began = False

    def next_step(self) -> dict[str, str]:
        """The digests of its results and of the buffers afterwards."""
        for tensor, (digest, varies) in list(self._digests.items()):
            if varies:
                self._digests[tensor] = f"earlier {digest}", True
        batch = {name: value.clone() for name, value in self._batch.items()}
        for name, value in batch.items():
            self._digests[value] = f"batch {name}", True
        for name, value in self._step.named_parameters():
            self._digests[value] = name, value.requires_grad
        for name, value in self._step.named_buffers():
            if not self._began or name in self._read:  # else a step has made it from nothing, as a cache
                self._digests[value] = name, False
        self._began = True
        torch.default_generator.manual_seed(0)
        with self:
            results = self._step.results(batch)
        return {name: self._of(value)[0] for name, value in (*results.items(), *self._step.named_buffers())}

    def _known(self, tensor: Tensor) -> tuple[str, bool] | None:
        known: tuple[str, bool] | None = self._digests.get(tensor)
        return known or (None if tensor._base is None else self._digests.get(tensor._base))

    def _of(self, tensor: Tensor) -> tuple[str, bool]:
        if known := self._known(tensor):
            return known
        form = f"{tensor.dtype} {tuple(tensor.shape)}"
        if not has_numbers(tensor) or tensor.is_meta:
            return form, False
        with torch._C._DisableFuncTorch():
            values = tensor.detach().to_dense().cpu().flatten().clone(memory_format=torch.contiguous_format)
            return f"{form} {sha256(values.view(torch.uint8).numpy().data).hexdigest()}", False

    def __torch_function__(
        self, func: Any, types: Sequence[type], args: Sequence[Any] = (), kwargs: Mapping[str, Any] | None = None
    ) -> Any:
        leaves = pytree.tree_leaves((args, dict(kwargs or {})))
        given = [_unwrapped(one) for one in leaves if isinstance(one, Tensor)]
        name = f"{getattr(getattr(func, '__self__', None), '__name__', '')}.{getattr(func, '__name__', '')}"
        if not (is_random(name) or any(map(self._known, given))):
            return func(*args, **(kwargs or {}))
        sources = [self._of(one) for one in given]
        versions = [_version(one) for one in given]
        result = func(*args, **(kwargs or {}))
        written = [one for one, version in zip(given, versions, strict=True) if _version(one) != version]
        written += [one._base for one in written if one._base is not None]
        made = [_unwrapped(one) for one in pytree.tree_leaves(result) if isinstance(one, Tensor)]
        for at, tensor in enumerate([*(one for one in made if not any(one is other for other in given)), *written]):
            self._read.update(digest for digest, _ in sources)
            earlier = self._digests.get(tensor, ("", False))
            call = name, at, tensor.requires_grad, earlier, sources, [_text(one) for one in leaves]
            varies = is_random(name) or earlier[1] or any(varies for _, varies in sources)
            self._digests[tensor] = sha256(repr(call).encode()).hexdigest(), varies
        return result


def _unwrapped(tensor: Tensor) -> Tensor:
    """What stands behind a tensor inside `torch.vmap` and `torch.func.grad`."""
    while torch._C._functorch.is_functorch_wrapped_tensor(tensor):
        tensor = torch._C._functorch.get_unwrapped(tensor)
    return tensor


def _version(tensor: Tensor) -> int:
    return 0 if tensor.is_inference() else int(tensor._version)


def _text(value: object) -> str:
    plain = isinstance(value, Real | str | slice | torch.dtype | np.generic)
    return repr(value) if plain else repr(value.tobytes()) if isinstance(value, np.ndarray) else type(value).__name__
