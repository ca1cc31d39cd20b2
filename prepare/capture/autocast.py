"""Records where a user's step enables `torch.autocast`, without applying this machine's autocast policy.

PyTorch's autocast has one policy for each device type, and switches itself off for "cuda" where there is no GPU. While
a step is captured, its autocast blocks only mark the operations inside them; `casting.py` then writes the casts. Code
that asks `torch.is_autocast_enabled` gets the answer that a GPU would give: Transformers protects its rotary embeddings
only if autocast is reported as enabled.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import Any

import torch
from torch import Tensor
from torch._subclasses.fake_tensor import FakeTensor
from torch.overrides import TorchFunctionMode
from torch.utils import _pytree as pytree

from ...executor.program.upcasting import has_fast_bf16, through_float32
from ...protocol.errors import LocalError
from ...protocol.precision import parse_precision
from ...protocol.units import Precision
from .autocast_policy import BF16, FLOAT32
from .places import place, stack_lines

_FLOAT32_FUNCTIONS = FLOAT32 | {"cross_entropy", "nll_loss", "interpolate", "__pow__"}
_BF16_FUNCTIONS = BF16 | {"__matmul__", "__rmatmul__", "multi_head_attention_forward"}
_SLOW_FUNCTIONS = _BF16_FUNCTIONS - {"multi_head_attention_forward", "prelu", "scaled_dot_product_attention"}
_PATCH_LOCK = threading.RLock()


@dataclass(slots=True)
class Autocast:
    """The autocast blocks of one capture."""

    requested_precision: Precision | None  # The user's `precision`. With None, the step's autocast blocks decide.
    blocks: list[bool]
    """Whether each open block is enabled, the innermost last."""

    @property
    def enabled(self) -> bool:
        """Whether autocast is on now."""
        return self.blocks[-1]

    def enter(self, block: Any) -> None:
        """Open a `torch.autocast`. Raises LocalError for one that no node can honour."""
        dtype, enabled = getattr(block, "_as_written", None) or (block.fast_dtype, self._was_enabled(block))
        if dtype is None:
            dtype = torch.bfloat16 if any(self.blocks) or block.device == "cpu" else torch.float16
        enabled = bool(enabled) and dtype != torch.float32
        if enabled:
            _check_block(dtype, self.requested_precision, _users_line())
        self.blocks.append(enabled)

    def _was_enabled(self, block: Any) -> bool:
        """Infer whether a block created before the capture was meant to be enabled.

        On a machine without a GPU, PyTorch has already overwritten the `enabled` argument of a CUDA block.
        """
        overwritten = block.device == "cuda" and not torch.cuda.is_available() and not block._enabled
        if not overwritten or block.fast_dtype != torch.bfloat16:
            return bool(block._enabled)
        if self.requested_precision is None:
            message = 'uses a torch.autocast("cuda") that PyTorch may have disabled, since this machine has no GPU'
            raise LocalError(message, field=_users_line(), fix='pass precision="bf16" or precision="float32"')
        return self.requested_precision == "bf16"


class _ThreadState(threading.local):
    autocast: Autocast | None = None


_CURRENT = _ThreadState()


def autocast_enabled() -> bool:
    """Return whether the operation that this thread is capturing is inside an enabled autocast block."""
    return _CURRENT.autocast is not None and _CURRENT.autocast.enabled


@contextmanager
def following_autocast(precision: Precision | None) -> Iterator[Autocast]:
    """Track the autocast blocks of the enclosed code instead of applying them.

    `precision="bf16"`, or an autocast block around this call, enables autocast throughout. Raises LocalError for an
    unknown precision.
    """
    requested_precision = None if precision is None else parse_precision(precision)
    outer = _CURRENT.autocast
    enabled_devices = [] if outer else [device for device in ("cpu", "cuda") if torch.is_autocast_enabled(device)]
    for device in enabled_devices:
        _check_block(torch.get_autocast_dtype(device), requested_precision, "precision")
    enabled = requested_precision == "bf16" or bool(enabled_devices) or autocast_enabled()
    with ExitStack() as stack:
        if outer is None:
            for device in enabled_devices:
                stack.enter_context(torch.autocast(device, enabled=False))
            stack.enter_context(_patched())
            stack.enter_context(_MixedOperands())
        stack.callback(setattr, _CURRENT, "autocast", outer)
        _CURRENT.autocast = Autocast(requested_precision, [enabled])
        yield _CURRENT.autocast


def _check_block(dtype: torch.dtype, requested_precision: Precision | None, location: str) -> None:
    if dtype != torch.bfloat16:
        message = f"uses torch.autocast with {str(dtype).removeprefix('torch.')}, and nodes offer only bfloat16"
        raise LocalError(message, field=location, fix="pass dtype=torch.bfloat16, which needs no GradScaler")
    if requested_precision == "float32":
        message = 'uses torch.autocast, but the job has precision="float32"'
        raise LocalError(message, field=location, fix='pass precision="bf16", or remove torch.autocast')


def _users_line() -> str:
    return place(stack_lines(sys._getframe(1)))


@contextmanager
def _patched() -> Iterator[None]:
    """Patch PyTorch's autocast functions, since they offer no hook. Other threads keep the original behaviour."""
    original_init = torch.autocast.__init__

    def create(
        _: Autocast, block: Any, device_type: str, dtype: Any = None, enabled: bool = True, cache_enabled: Any = None
    ) -> None:
        available = enabled and device_type == "cpu" and dtype in (None, torch.bfloat16)
        original_init(block, device_type, dtype, available, cache_enabled)
        block._as_written = dtype, enabled

    def enter(autocast: Autocast, block: Any) -> Any:
        autocast.enter(block)
        return block

    def leave(autocast: Autocast, block: Any, *error: object) -> None:
        autocast.blocks.pop()

    replacements: list[tuple[Any, str, Callable[..., Any]]] = [
        (torch.autocast, "__init__", create),
        (torch.autocast, "__enter__", enter),
        (torch.autocast, "__exit__", leave),
        (torch, "is_autocast_enabled", lambda autocast, *device: autocast.enabled),
        (torch, "get_autocast_dtype", lambda autocast, device: torch.bfloat16),
    ]
    with _PATCH_LOCK, ExitStack() as stack:
        for owner, name, replacement in replacements:
            original = getattr(owner, name)
            stack.callback(setattr, owner, name, original)
            setattr(owner, name, _while_capturing(replacement, original))
        yield


def _while_capturing(replacement: Callable[..., Any], original: Callable[..., Any]) -> Callable[..., Any]:
    def call(*args: Any, **kwargs: Any) -> Any:
        autocast = _CURRENT.autocast
        return original(*args, **kwargs) if autocast is None else replacement(autocast, *args, **kwargs)

    return call


class _MixedOperands(TorchFunctionMode):
    """Supports steps that rely on autocast to mix bf16 tensors, such as frozen weights, with float32 tensors.

    The bf16 operands are upcast to float32, which is exact. `casting.py` removes the upcast where a matrix product
    follows.
    """

    def __torch_function__(
        self, func: Any, types: Sequence[type], args: Sequence[Any] = (), kwargs: Mapping[str, Any] | None = None
    ) -> Any:
        return _call_mixed(func, args, kwargs or {})


def _call_mixed(func: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
    name = getattr(func, "__name__", "")
    if name not in _BF16_FUNCTIONS and name not in _FLOAT32_FUNCTIONS:
        return func(*args, **kwargs)
    tensors = [tensor for tensor in pytree.tree_leaves((args, kwargs)) if isinstance(tensor, Tensor)]
    types = {tensor.dtype for tensor in tensors}
    if torch.bfloat16 not in types:
        return func(*args, **kwargs)
    if autocast_enabled() and (name in _FLOAT32_FUNCTIONS or torch.float32 in types):
        if kwargs.get("out") is not None:  # Autocast leaves such calls alone, and a copy would get the result.
            return func(*args, **kwargs)
        args, kwargs = pytree.tree_map_only(Tensor, _upcast_bf16, (args, kwargs))
    elif name in _SLOW_FUNCTIONS and torch.float32 not in types and _lacks_fast_bf16(tensors):
        func = through_float32(func)
    return func(*args, **kwargs)


def _upcast_bf16(value: Tensor) -> Tensor:
    return value.float() if value.dtype == torch.bfloat16 else value


def _lacks_fast_bf16(tensors: Sequence[Tensor]) -> bool:
    return not any(isinstance(tensor, FakeTensor) or has_fast_bf16(tensor.device) for tensor in tensors)
