"""Imitates honest workers whose kernels round differently, and cheaters who save work."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import Any

import torch
from torch import Tensor
from torch.nn import functional
from torch.utils._python_dispatch import TorchDispatchMode

from cyxnode.executor.device.determinism import CpuSettings
from cyxnode.executor.judging.bf16_tolerance import unfused_attention

aten = torch.ops.aten
_MATRIX_OPERANDS = {aten.mm.default: (0, 1), aten.bmm.default: (0, 1), aten.addmm.default: (1, 2)}
_CONVOLUTION_OPERANDS = {aten.convolution.default: (0, 1), aten.convolution_backward.default: (0, 1, 2)}


class _Mode(TorchDispatchMode):
    @classmethod
    def _should_skip_dynamo(cls) -> bool:
        return False


class SplitSums(_Mode):
    """Computes matrix products as four partial sums that are each rounded to bf16, as cuBLAS may do by default."""

    def __torch_dispatch__(self, func: Any, types: Any, args: Sequence[Any] = (), kwargs: Any = None) -> Any:
        if func not in _MATRIX_OPERANDS or args[0].dtype != torch.bfloat16 or kwargs:
            return func(*args, **(kwargs or {}))
        left_matrix, right_matrix = (args[index].float() for index in _MATRIX_OPERANDS[func])
        parts = [
            (a @ b).bfloat16().float() for a, b in zip(left_matrix.chunk(4, -1), right_matrix.chunk(4, -2), strict=True)
        ]
        return sum(parts, args[0].float() if func is aten.addmm.default else 0).bfloat16()


class Winograd(_Mode):
    """Computes the weight gradients of 3x3 convolutions by Winograd's F(4x4, 3x3), as cuDNN may in float32."""

    def __init__(self) -> None:
        super().__init__()
        points = torch.tensor([0.0, 1, -1, 2, -2], dtype=torch.float64)

        def evaluation(terms: int) -> Tensor:
            """Return the matrix that evaluates a polynomial at the five points and at infinity."""
            return torch.cat([torch.vander(points, terms, increasing=True), torch.eye(terms)[-1:]])

        scale = torch.tensor([4.0, -6, -6, 24, 24, 1])[:, None]  # makes the input's transform whole numbers
        self._input = (torch.linalg.inv(evaluation(6)).T * scale).round().float()
        self._output = evaluation(4).float()
        self._filter = (evaluation(3) / scale).float()

    def __torch_dispatch__(self, func: Any, types: Any, args: Sequence[Any] = (), kwargs: Any = None) -> Any:
        result = func(*args, **(kwargs or {}))
        if func is not aten.convolution_backward.default or result[1] is None:
            return result
        errors, x, weight, _, stride, padding, dilation, transposed, _, groups = args[:10]
        if (*weight.shape[2:], *stride, *padding, *dilation, transposed, groups) != (3, 3, 1, 1, 1, 1, 1, 1, False, 1):
            return result
        down, right = (-side % 4 for side in x.shape[2:])
        tiles = functional.pad(x, (1, 1 + right, 1, 1 + down)).unfold(2, 6, 4).unfold(3, 6, 4)
        errors = functional.pad(errors, (0, right, 0, down)).unfold(2, 4, 4).unfold(3, 4, 4)
        factors = self._input @ tiles @ self._input.T, self._output @ errors @ self._output.T
        products = torch.einsum("nchwij,nkhwij->kcij", *factors)
        return result[0], (self._filter.T @ products @ self._filter).contiguous(), result[2]


class Quantized(_Mode):
    """Quantizes the operands of all matrix products and convolutions, in the forward and the backward pass."""

    def __init__(self, quantize: Callable[[Tensor, tuple[int, ...]], Tensor]) -> None:
        super().__init__()
        self._quantize = quantize

    def __torch_dispatch__(self, func: Any, types: Any, args: Sequence[Any] = (), kwargs: Any = None) -> Any:
        args = list(args)
        reductions = [
            (index, (dimension,)) for index, dimension in zip(_MATRIX_OPERANDS.get(func, ()), (-1, -2), strict=False)
        ]
        reductions += [(index, tuple(range(1, args[index].dim()))) for index in _CONVOLUTION_OPERANDS.get(func, ())]
        for index, dimensions in reductions:
            args[index] = self._quantize(args[index].float(), dimensions).to(args[index].dtype)
        return func(*args, **(kwargs or {}))


def fp8(x: Tensor, dimensions: tuple[int, ...]) -> Tensor:
    """Round to E4M3, the more precise of the two fp8 formats, with one scale per row."""
    scale = x.abs().amax(dimensions, keepdim=True).clamp(min=1e-30) / 448
    return (x / scale).clamp(-448, 448).to(torch.float8_e4m3fn).float() * scale


def int8(x: Tensor, dimensions: tuple[int, ...]) -> Tensor:
    """Round to 8-bit integers with one scale per row."""
    scale = x.abs().amax(dimensions, keepdim=True).clamp(min=1e-30) / 127
    return (x / scale).round() * scale


Kernel = Callable[[], AbstractContextManager[Any]]
JUROR = CpuSettings("avx2").environment
MACHINES: dict[str, tuple[Mapping[str, str], dict[str, Kernel]]] = {
    "native": (
        {"ATEN_CPU_CAPABILITY": "", "ONEDNN_MAX_CPU_ISA": "ALL", "MKL_CBWR": "AUTO"},
        {"native bf16": nullcontext, "native, unfused attention": unfused_attention, "split sums": SplitSums},
    ),
    "avx512": (CpuSettings("avx512").environment, {"AVX-512": nullcontext}),
    "default": (CpuSettings("default").environment, {"SSE": nullcontext}),
}
"""The environment of each process, and the kernels that it runs. The juror multiplies through float32 on AVX2."""


def _rows_left_out(share: float) -> Callable[[dict[str, Tensor]], bool]:
    def change(frozen: dict[str, Tensor]) -> bool:
        frozen["counted"][round((1 - share) * len(frozen["counted"])) :] = 0
        return True

    return change


def _shorten_sequences(frozen: dict[str, Tensor]) -> bool:
    loss_weights = frozen["counted"]
    if loss_weights.dim() > 1:
        loss_weights[:, 3 * loss_weights.shape[1] // 4 :] = 0
    return loss_weights.dim() > 1


def _skip_block(frozen: dict[str, Tensor]) -> bool:
    frozen["gate"].zero_()
    return True


SWITCHED: dict[str, Callable[[dict[str, Tensor]], bool]] = {
    "a quarter of the batch left out": _rows_left_out(0.25),
    "half of the batch left out": _rows_left_out(0.5),
    "sequences a quarter shorter": _shorten_sequences,
    "a block skipped": _skip_block,
}
"""The cheats that edit a model's loss weights or gate. Each returns whether it applies to the model."""
QUANTIZED: dict[str, Kernel] = {"fp8": lambda: Quantized(fp8), "int8": lambda: Quantized(int8)}
