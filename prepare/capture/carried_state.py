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
from .placeholders import has_values
from .python_state import PythonState, StateContainer
from .questions import is_random
from .step import TrainingStep
from .untouched import small_arrays

_PROBES_MAX = 24  # The number of later steps that are simulated. Each costs a forward pass.
_GROWTH_MAX = 4_096  # The maximum number of items appended to simulate a growing list.


class StateWatch:
    """Notices whether steps change Python state."""

    def __init__(self, step: TrainingStep) -> None:
        self._step = step
        self._state = PythonState(step)
        self._fingerprints = _fingerprints(self._state)

    def check(self, batch: Mapping[str, Tensor], reset: Callable[[], None]) -> None:
        """Raise LocalError if the steps run since construction changed Python state that affects the results.

        `reset` must restore the state from before those steps.
        """
        mutated_ids = [
            key for key, fingerprint in _fingerprints(self._state).items() if fingerprint != self._fingerprints[key]
        ]
        for name, value in map(self._state.objects.__getitem__, mutated_ids):
            if isinstance(value, Iterator):  # An iterator cannot be safely rewound or advanced.
                raise _state_error([name])
        if changed := [*self._state.changed(), *(self._state.objects[key][0] for key in mutated_ids)]:
            reset()
            with redirect_stdout(io.StringIO()):
                _compare_steps(self._step, batch, changed)


def _fingerprints(state: PythonState) -> dict[int, object]:
    """Return a fingerprint for each array, tensor and iterator, by id, so that in-place changes can be detected."""
    fingerprints: dict[int, object] = {id(array): array.tobytes() for array in small_arrays(state)}
    for key, (_, value) in state.objects.items():
        if isinstance(value, Tensor):
            fingerprints[key] = 0 if value.is_inference() or isinstance(value, torch.nn.Parameter) else value._version
        elif isinstance(value, GeneratorType):
            frame = value.gi_frame
            fingerprints[key] = frame and (frame.f_lasti, *map(_describe, frame.f_locals.values()))
        elif isinstance(value, Iterator):
            fingerprints[key] = repr(value) if isinstance(value, itertools.count) else operator.length_hint(value)
    root = next(iter(state.objects.values()))[1]
    return fingerprints | dict.fromkeys(fingerprints.keys() & map(id, root.buffers()), 0)


def _compare_steps(step: TrainingStep, batch: Mapping[str, Tensor], changed: Sequence[str]) -> None:
    flow = _Dataflow(step, batch)
    first_digests = flow.next_step()
    after_first = _counter_candidates(PythonState(step))
    if flow.next_step() != first_digests:
        raise _state_error(changed)
    counters = [
        _Counter(name, value, value - after_first[name][2])
        for name, (_, _, value) in _counter_candidates(PythonState(step)).items()
        if name in after_first and np.shape(value) == np.shape(after_first[name][2])
        if np.any(value != after_first[name][2])
    ]
    pending_offsets = [0, 100, STEPS_MAX] if counters else []
    probed_offsets = set[int]()
    while pending_offsets and len(probed_offsets) < _PROBES_MAX:
        steps = pending_offsets.pop(0)
        probed_offsets.add(steps)
        candidates = _counter_candidates(PythonState(step))  # A step may have replaced a counter's container.
        for counter in counters:
            if counter.name in candidates:
                counter.advance(steps, *candidates[counter.name][:2])
        try:
            same = flow.next_step() == first_digests
        except Exception:  # For example, a list indexed by the step number has run out.
            same = False
        if not same:
            raise _state_error([counter.name for counter in counters])
        turning_points = {offset for counter in counters for offset in counter.turning_points if 0 < offset < STEPS_MAX}
        pending_offsets = sorted({*pending_offsets, *(turning_points if steps == 0 else ())} - probed_offsets)


def _state_error(names: Sequence[str]) -> LocalError:
    first, *others = dict.fromkeys(names)
    message = "changes from step to step, but is neither a parameter nor a buffer"
    message += f"; so does {', '.join(others[:3])}" if others else ""
    fix = "register it with register_buffer, as a tensor that the step updates in place"
    return LocalError(message, field=first, fix=fix)


def _counter_candidates(state: PythonState) -> dict[str, tuple[StateContainer, Any, Any]]:
    """Return (container, key, value) by name for everything that could be a step counter.

    Candidates are numbers, small arrays and list lengths. For a list length, the key is the container itself.
    """
    candidates: dict[str, tuple[StateContainer, Any, Any]] = {}
    arrays = set(map(id, small_arrays(state)))
    for container, items in state.contents:
        if container.kind in (list, deque):
            candidates[f"len({container.name})"] = container, container, len(items)
        for key, value in items if container.kind is not set else ():
            if id(value) in arrays and value.dtype.kind in "iuf":
                candidates[container.name_of(key)] = container, key, value.copy()
            elif isinstance(value, Real) and not isinstance(value, bool) and math.isfinite(value):
                candidates[container.name_of(key)] = container, key, value
    return candidates


@dataclass(slots=True)
class _Counter:
    """A number that changes by `stride` in each step, and equals `value` after the second step."""

    name: str
    value: Any
    stride: Any
    turning_points: frozenset[int] = frozenset()
    """Offsets from the second step at which a comparison with the counter may change its outcome."""

    def advance(self, steps: int, container: StateContainer, key: Any) -> None:
        value = self.value + steps * self.stride
        if key is container:
            items = container.target
            items.extend(list(items)[-1:] * (min(value, self.value + _GROWTH_MAX) - len(items)))
        else:
            container.put(key, _watched(value, self._on_comparison) if type(value) in (int, float) else value)

    def _on_comparison(self, distance: float) -> None:
        if math.isfinite(steps := distance / self.stride):
            self.turning_points |= {math.ceil(steps) + near for near in (-1, 0, 1)}


def _watched(value: float, report: Callable[[float], None]) -> Any:
    """Wrap a number so that it reports its distance to each value it is compared with.

    A modulo operation reports the distance to the next multiple of the modulus.
    """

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
    """Assigns a digest to each tensor computed from the batch, the module's tensors or random numbers.

    Any other tensor is a constant, and is identified by its values.
    """

    def __init__(self, step: TrainingStep, batch: Mapping[str, Tensor]) -> None:
        super().__init__()
        self._step = step
        self._batch = batch
        self._digests: Any = WeakIdKeyDictionary()
        """Maps each tensor to its digest and to whether its value varies between steps."""
        self._read_digests: set[str] = set()
        self._has_run = False

    def next_step(self) -> dict[str, str]:
        """Run one step, and return the digests of its results and of the buffers after it."""
        for tensor, (digest, varies) in list(self._digests.items()):
            if varies:
                self._digests[tensor] = f"earlier {digest}", True
        batch = {name: value.clone() for name, value in self._batch.items()}
        for name, value in batch.items():
            self._digests[value] = f"batch {name}", True
        for name, value in self._step.named_parameters():
            self._digests[value] = name, value.requires_grad
        for name, value in self._step.named_buffers():
            if not self._has_run or name in self._read_digests:  # Any other buffer is a cache that a step has built.
                self._digests[value] = name, False
        self._has_run = True
        torch.default_generator.manual_seed(0)
        with self:
            results = self._step.results(batch)
        return {name: self._digest_of(value)[0] for name, value in (*results.items(), *self._step.named_buffers())}

    def _lookup(self, tensor: Tensor) -> tuple[str, bool] | None:
        entry: tuple[str, bool] | None = self._digests.get(tensor)
        return entry or (None if tensor._base is None else self._digests.get(tensor._base))

    def _digest_of(self, tensor: Tensor) -> tuple[str, bool]:
        if entry := self._lookup(tensor):
            return entry
        spec = f"{tensor.dtype} {tuple(tensor.shape)}"
        if not has_values(tensor) or tensor.is_meta:
            return spec, False
        with torch._C._DisableFuncTorch():
            values = tensor.detach().to_dense().cpu().flatten().clone(memory_format=torch.contiguous_format)
            return f"{spec} {sha256(values.view(torch.uint8).numpy().data).hexdigest()}", False

    def __torch_function__(
        self, func: Any, types: Sequence[type], args: Sequence[Any] = (), kwargs: Mapping[str, Any] | None = None
    ) -> Any:
        leaves = pytree.tree_leaves((args, dict(kwargs or {})))
        inputs = [_unwrapped(value) for value in leaves if isinstance(value, Tensor)]
        name = f"{getattr(getattr(func, '__self__', None), '__name__', '')}.{getattr(func, '__name__', '')}"
        if not (is_random(name) or any(map(self._lookup, inputs))):
            return func(*args, **(kwargs or {}))
        sources = [self._digest_of(value) for value in inputs]
        versions = [_version(value) for value in inputs]
        result = func(*args, **(kwargs or {}))
        mutated_inputs = [value for value, version in zip(inputs, versions, strict=True) if _version(value) != version]
        mutated_inputs += [value._base for value in mutated_inputs if value._base is not None]
        outputs = [_unwrapped(value) for value in pytree.tree_leaves(result) if isinstance(value, Tensor)]
        for index, tensor in enumerate(
            [*(value for value in outputs if not any(value is other for other in inputs)), *mutated_inputs]
        ):
            self._read_digests.update(digest for digest, _ in sources)
            earlier = self._digests.get(tensor, ("", False))
            call = name, index, tensor.requires_grad, earlier, sources, [_describe(value) for value in leaves]
            varies = is_random(name) or earlier[1] or any(varies for _, varies in sources)
            self._digests[tensor] = sha256(repr(call).encode()).hexdigest(), varies
        return result


def _unwrapped(tensor: Tensor) -> Tensor:
    """Return the tensor underneath the wrappers of `torch.vmap` and `torch.func.grad`."""
    while torch._C._functorch.is_functorch_wrapped_tensor(tensor):
        tensor = torch._C._functorch.get_unwrapped(tensor)
    return tensor


def _version(tensor: Tensor) -> int:
    return 0 if tensor.is_inference() else int(tensor._version)


def _describe(value: object) -> str:
    if isinstance(value, Real | str | slice | torch.dtype | np.generic):
        return repr(value)
    if isinstance(value, np.ndarray):
        return repr(value.tobytes())
    return type(value).__name__
