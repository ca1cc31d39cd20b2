"""CPU time of decomposed operations against torch's own kernels, forward and backward, and of a dropout mask.

python benchmarks/decompositions.py
"""

from __future__ import annotations

import time
from collections.abc import Callable

import torch
from torch import Tensor, nn
from torch.nn import functional

from cyxnode.executor.device.determinism import pin_torch
from cyxnode.executor.program.calls import GraphRunner
from cyxnode.executor.program.check import read_program
from cyxnode.executor.program.draws import RandomStream
from cyxnode.frontend.capture.capture import capture

REPETITIONS = 3
GRID = torch.rand(4, 64, 64, 2) * 2 - 1
LABELS = torch.randint(0, 21, (4, 128, 128))
CASES: dict[str, tuple[tuple[int, ...], Callable[[Tensor], Tensor]]] = {
    "bilinear, 64 to 128": ((4, 32, 64, 64), lambda x: functional.interpolate(x, 128, mode="bilinear")),
    "bilinear, 256 to 512": ((1, 8, 256, 256), lambda x: functional.interpolate(x, 512, mode="bilinear")),
    "bilinear, 512 to 1024": ((1, 4, 512, 512), lambda x: functional.interpolate(x, 1024, mode="bilinear")),
    "bicubic, 64 to 128": ((4, 32, 64, 64), lambda x: functional.interpolate(x, 128, mode="bicubic")),
    "trilinear, 32 to 64": ((1, 8, 32, 32, 32), lambda x: functional.interpolate(x, 64, mode="trilinear")),
    "linear, 16,000 to 64,000": ((4, 8, 16_000), lambda x: functional.interpolate(x, 64_000, mode="linear")),
    "adaptive average, 64 to 6": ((4, 64, 64, 64), lambda x: functional.adaptive_avg_pool2d(x, 6)),
    "3D max pooling": ((1, 8, 64, 64, 64), lambda x: functional.max_pool3d(x, 2)),
    "reflection padding": ((4, 32, 128, 128), lambda x: functional.pad(x, (1, 1, 1, 1), "reflect")),
    "grid sampling": ((4, 32, 64, 64), lambda x: functional.grid_sample(x, GRID, align_corners=False)),
    "per-pixel cross entropy": ((4, 21, 128, 128), lambda x: functional.cross_entropy(x, LABELS)),
}


def least_ms(work: Callable[[], object]) -> float:
    """CPU time of the fastest repetition."""
    times = []
    for _ in range(REPETITIONS):
        began = time.process_time()
        work()
        times.append(time.process_time() - began)
    return 1e3 * min(times)


def compare(shape: tuple[int, ...], operation: Callable[[Tensor], Tensor]) -> tuple[float, float]:
    """Milliseconds of torch's kernel, and of the captured graph."""
    module = nn.ParameterList([torch.randn(shape)])
    batch = {"x": torch.ones(1)}
    captured = capture(module, lambda module, _: operation(module[0]).square().mean(), batch)
    document = read_program(captured.document).document
    assert document.training is not None
    calls = GraphRunner(document, document.training, torch.device("cpu"))
    tensors = captured.tensors | {"0": module[0]}
    return (
        least_ms(lambda: torch.autograd.grad(operation(module[0]).square().mean(), module[0])),
        least_ms(lambda: torch.autograd.grad(calls.run(tensors, batch, None)["loss"], module[0])),
    )


def main() -> None:
    """Print the table."""
    pin_torch()
    print(f"{'':28}{'torch, ms':>10}{'captured':>10}{'ratio':>7}")
    for name, case in CASES.items():
        plain, decomposed = compare(*case)
        print(f"{name:28}{plain:10.1f}{decomposed:10.1f}{decomposed / plain:7.1f}")
    print(f"dropout mask: {least_ms(lambda: RandomStream('step', 0).mask((4_000_000,), 0.1)) / 4:.1f} ns a number")


if __name__ == "__main__":
    main()
