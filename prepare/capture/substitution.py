"""Lets a module be traced on the CPU wherever its tensors are, and restores it afterwards.

Tensors on a GPU are replaced by CPU copies, and placeholders by fake tensors, which carry shapes through any
computation. The user's own tensors are never moved or written to.
"""

from __future__ import annotations

import sys
import warnings
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from typing import Any

import torch
from torch import Tensor, nn
from torch._subclasses.fake_tensor import FakeTensorMode
from torch.fx.experimental.symbolic_shapes import ShapeEnv
from torch.nn.parameter import is_lazy
from torch.overrides import TorchFunctionMode
from torch.utils import _pytree as pytree

from ...protocol.errors import LocalError
from .placeholders import Placeholder
from .step import program_name
from .untouched import attributes_restored

_CPU = torch.device("cpu")


@contextmanager
def traceable(root: nn.Module) -> Iterator[None]:
    """Temporarily replace every tensor of `root` with a real or fake CPU tensor, and disable `torch.compile`.

    Raises LocalError if a placeholder is trainable.
    """
    substitutes = _Substitutes()
    entries = [
        (table, name, value, f"{path}.{name}")
        for path, submodule in root.named_modules()
        for table in (submodule._parameters, submodule._buffers, submodule.__dict__)
        for name, value in table.items()
        if isinstance(value, Placeholder) or _is_on_accelerator(value)
    ]
    with ExitStack() as stack:
        if "torch._dynamo" in sys.modules:  # Otherwise `torch.compile` has not been used.
            stack.enter_context(torch.compiler.set_stance("force_eager"))
        if entries:
            stack.enter_context(attributes_restored(root))
        for table, name, value, path in entries:
            if isinstance(value, Placeholder) and value.requires_grad:
                fix = "freeze it, or download it by naming it in from_hub(..., load=[...])"
                raise LocalError("is trainable, but its values were not downloaded", field=program_name(path), fix=fix)
            table[name] = substitutes.of(value)
        if any(not isinstance(value, Placeholder) for _, _, value, _ in entries):
            stack.enter_context(_OnCpu(substitutes))
        stack.enter_context(warnings.catch_warnings())  # PyTorch reads .grad of each real tensor that meets a fake
        warnings.filterwarnings("ignore", "The .grad attribute of a Tensor that is not a leaf")
        yield


def fake_batch(batch: Mapping[str, Tensor]) -> dict[str, Tensor]:
    """Return a batch of fake tensors with the same shapes, so that nothing derived from it is computed."""
    substitutes = _Substitutes()
    return {name: substitutes.fake(column) for name, column in batch.items()}


def _is_on_accelerator(value: object) -> bool:
    return isinstance(value, Tensor) and not is_lazy(value) and value.device.type not in ("cpu", "meta")


class _Substitutes:
    """One substitute for each tensor, so that tied weights stay tied."""

    def __init__(self) -> None:
        # Each entry keeps the original alive, so that its id is not reused.
        self._cache: dict[int, tuple[Tensor, Tensor]] = {}
        self._mode: FakeTensorMode | None = None

    def of(self, value: Tensor) -> Tensor:
        if id(value) not in self._cache:
            substitute = self.fake(value) if isinstance(value, Placeholder) else value.detach().to(_CPU)
            if isinstance(value, nn.Parameter):
                substitute = nn.Parameter(substitute, value.requires_grad)
            # Copy the hooks, so that capture detects that the graph omits them.
            for hook in (value._backward_hooks or {}).values():
                substitute.register_hook(hook)  # type: ignore[no-untyped-call]
            self._cache[id(value)] = value, substitute
        return self._cache[id(value)][1]

    def fake(self, value: Tensor) -> Tensor:
        if self._mode is None:
            self._mode = FakeTensorMode(allow_non_fake_inputs=True, shape_env=ShapeEnv(), static_shapes=True)
        with self._mode:
            return torch.empty(value.shape, dtype=value.dtype)


class _OnCpu(TorchFunctionMode):
    """Redirects GPU devices and GPU tensors in the user's code to the CPU."""

    def __init__(self, substitutes: _Substitutes) -> None:
        super().__init__()
        self._substitutes = substitutes

    def __torch_function__(
        self, func: Any, types: Sequence[type], args: Sequence[Any] = (), kwargs: Mapping[str, Any] | None = None
    ) -> Any:
        args, keywords = pytree.tree_map(self._to_cpu, (tuple(args), dict(kwargs or {})))
        if func is Tensor.cuda:
            return args[0]
        if func is Tensor.to and len(args) > 1 and isinstance(args[1], str | int) and _is_accelerator(args[1]):
            args = (args[0], _CPU, *args[2:])
        if isinstance(keywords.get("device"), str | int) and _is_accelerator(keywords["device"]):
            keywords["device"] = _CPU
        return func(*args, **keywords)

    def _to_cpu(self, value: Any) -> Any:
        if isinstance(value, torch.device):
            return _CPU if _is_accelerator(value) else value
        return self._substitutes.of(value) if _is_on_accelerator(value) else value


def _is_accelerator(device: torch.device | str | int) -> bool:
    return isinstance(device, int) or str(device).partition(":")[0] not in ("cpu", "meta")
