"""Compares a device's kernels with `blake3` and numpy. A wrong result would cost a worker its deposit."""

from __future__ import annotations

from collections.abc import Iterator

import numpy as np
import torch
from blake3 import blake3
from torch import Tensor

from ...protocol.evidence.slices import slices_in
from ...protocol.evidence.subtrees import slice_values
from ..limits import NF4_BLOCK
from .device import NF4_KERNEL_TYPES, DeviceKernels
from .launcher import KernelError
from .philox import PhiloxStream

_KEY = 0xFEDCBA9876543210_8123456789ABCDEF
_RANGES = ((0, 0), (0, 1), (0, 1024), (3, 1025), (0, 5000), (0, 131_072), (4, 131_073), (0, 700_001))
"""Offset and length in bytes: empty, partial and whole chunks, unaligned, one block of the grid, and several."""
_NUMBERS = 9_001  # several blocks of the grid, and it leaves the stream between two counters
_NF4_SCALES = 301  # several blocks of the grid, and a partial one


def self_test(kernels: DeviceKernels) -> None:
    """Check all kernels against references, and raise KernelError at the first mismatch. This waits for the device."""
    data = np.random.Philox(key=_KEY).random_raw(max(map(sum, _RANGES)) // 8 + 1).view(np.uint8)
    device_data = torch.from_numpy(data).to(kernels.device)
    digests = kernels.blake3([device_data[first : first + size] for first, size in _RANGES]).cpu().numpy()
    for (first, size), digest in zip(_RANGES, digests, strict=True):
        if digest.tobytes() != blake3(data[first : first + size].tobytes()).digest():
            raise KernelError(f"the BLAKE3 kernel gives a wrong digest for {size} bytes")
    part = data[: max(size for _, size in _RANGES)]
    expected_values = slice_values(part.data, np.arange(slices_in(len(part))))
    if not np.array_equal(kernels.subtree_values(device_data[: len(part)]).cpu().numpy(), expected_values):
        raise KernelError("the BLAKE3 kernel gives wrong chaining values for slices")
    for (name, actual), (_, expected) in zip(_samples(kernels), _samples(None), strict=True):
        if not torch.equal(actual.cpu(), expected):
            raise KernelError(f"the Philox kernel differs from numpy in {name}")
    stream = PhiloxStream(_KEY)
    stream.skip(_NUMBERS)
    origin = torch.from_numpy(np.array(stream.origin, np.uint64).view(np.int64)).to(kernels.device)
    if not torch.equal(PhiloxStream(origin).uniform((_NUMBERS,), kernels).cpu(), stream.uniform((_NUMBERS,), None)):
        raise KernelError("the Philox kernel differs from numpy with a key in device memory")
    _test_nf4(kernels)


def _test_nf4(kernels: DeviceKernels) -> None:
    """Check NF4 bitwise, with scales from subnormal to huge and products halfway between two bfloat16 values."""
    random = np.random.Generator(np.random.Philox(key=_KEY))
    levels = np.linspace(-1, 1, 16, dtype=np.float32)
    codes = random.integers(0, 16, (_NF4_SCALES, NF4_BLOCK), np.uint8)
    scales = np.logspace(-42, 38, _NF4_SCALES, dtype=np.float32)[:, None]
    scales[:3, 0] = 0, 1 + 2**-8, 1 + 3 * 2**-8
    expected = torch.from_numpy(levels[codes] * scales)
    device_codes = torch.from_numpy(codes[:, ::2] * 16 + codes[:, 1::2]).to(kernels.device)
    device_scales = torch.from_numpy(scales).to(kernels.device)
    for dtype in NF4_KERNEL_TYPES:
        numbers = kernels.dequantize_nf4(device_codes, device_scales, levels.tolist(), dtype).cpu()
        if not torch.equal(numbers.view(torch.uint8), expected.to(dtype).view(torch.uint8)):
            raise KernelError(f"the NF4 kernel differs from numpy in {dtype}")


def _samples(kernels: DeviceKernels | None) -> Iterator[tuple[str, Tensor]]:
    stream = PhiloxStream(_KEY)
    shape = (_NUMBERS,)
    yield "uniform numbers", stream.uniform(shape, kernels)
    yield "integers", stream.integers(-5, 2**40, shape, kernels)
    yield "a permutation", stream.permutation(_NUMBERS, kernels)
    yield "a mask", stream.mask(shape, 0.1, kernels)
    normal = stream.normal(shape, kernels)
    yield "normal numbers", normal
    for dtype in (torch.float32, torch.bfloat16):
        yield f"a dropout of {dtype}", stream.dropout(normal.to(dtype), 0.1, kernels)
