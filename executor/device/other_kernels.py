"""Switches torch to alternative kernels that round differently, as a second code path within one process.

Attention stays fused, since the plain kernel needs more memory than an order announces.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from typing import Any, TypeVar, cast

import torch

Y = TypeVar("Y")
S = TypeVar("S")
T = TypeVar("T")
_Switch = tuple[Callable[[], Any], Callable[[Any], object], object]  # getter, setter, and the other value


def _switches(device: torch.device) -> Iterator[_Switch]:
    if device.type == "cpu":
        yield torch.get_num_threads, torch.set_num_threads, torch.get_num_threads() // 2 or 2
        yield torch._C._get_mkldnn_enabled, torch._C._set_mkldnn_enabled, False
        # NNPACK would take over convolutions, and is less precise than any juror's kernels.
        yield torch._C._get_nnpack_enabled, torch._C._set_nnpack_enabled, False
        return
    cuda = torch.backends.cuda
    yield torch._C._get_cudnn_enabled, torch._C._set_cudnn_enabled, False
    yield cuda.flash_sdp_enabled, cuda.enable_flash_sdp, False
    yield cuda.cudnn_sdp_enabled, cuda.enable_cudnn_sdp, False
    if cuda.is_built():  # type: ignore[no-untyped-call]
        yield cuda.preferred_blas_library, cuda.preferred_blas_library, "cublaslt"


def use_other_kernels(device: torch.device) -> None:
    """Switch to the alternative kernels for the rest of this process."""
    for _, setter, alternative in _switches(device):
        setter(alternative)


@contextmanager
def other_kernels(device: torch.device) -> Iterator[None]:
    """Use the alternative kernels within this block, and restore the previous settings afterwards."""
    with ExitStack() as stack:
        for getter, setter, alternative in _switches(device):
            stack.callback(setter, getter())
            setter(alternative)
        yield


def on_other_kernels(steps: Generator[Y, S, T], device: torch.device) -> Generator[Y, S, T]:
    """Run a generator on the alternative kernels, restoring the usual ones whenever it yields."""
    return run_within(steps, lambda: other_kernels(device))


def run_within(steps: Generator[Y, S, T], context: Callable[[], AbstractContextManager[None]]) -> Generator[Y, S, T]:
    """Run a generator inside a context, which is left whenever the generator yields."""
    reply = cast(S, None)
    while True:
        try:
            with context():
                item = steps.send(reply)
        except StopIteration as stop:
            return cast(T, stop.value)
        reply = yield item
