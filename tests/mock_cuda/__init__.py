"""A GPU for PyTorch's real CUDA build on a machine without one. docs/internals/testing.md says what it proves.

`make mock-cuda` builds `.venv/cuda`, whose Python has `cuda:0` in every process, sandboxed workers included. It imports
a copy of this package, so run that target again after a change here. Any other Python can import the package, but has
no GPU.

    MOCK_CUDA='{"card": "4090", "numbers": false}' .venv/cuda/bin/python script.py

If the tests run as root, workers start as `nobody`, which must be able to read the checkout and `.venv`.
"""

from __future__ import annotations

import ctypes
import json
import os
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, fields
from functools import cache
from pathlib import Path

HERE = Path(__file__).parent
DRIVER = HERE / "libcuda.so.1"
VARIABLE = "MOCK_CUDA"
"""A JSON object with `card` and any fields of `Settings`, read when a process starts. `stopped_by` lists layers of
the sandbox: the driver then needs something that each of them forbids. `faults` lists defects from faults.py.
With `is_qualified`, a node skips its slow comparison with the CPU and its measurement. `arithmetic` names a card of
tests/support/training/gpu_arithmetic, such as "T4", in whose order the operators then compute instead of the CPU's.
With `skips_half_batch`, training on the GPU cheats: it ignores the second half of each batch's labels."""

# These are values of cudaError_t, for `Settings.failure`.
DEVICE_SIDE_ASSERT = 710
LAUNCH_FAILURE = 719
UNLIMITED = 2**62

_CARD_FIELDS = ("name", "major", "minor", "processors", "shared_bytes", "vram_bytes")
CARDS = {
    "1080": ("NVIDIA GeForce GTX 1080", 6, 1, 20, 49_152, 8 << 30),
    "t4": ("Tesla T4", 7, 5, 40, 65_536, 15 << 30),
    "a100": ("NVIDIA A100-SXM4-40GB", 8, 0, 108, 166_912, 40 << 30),
    "3060": ("NVIDIA GeForce RTX 3060", 8, 6, 28, 101_376, 12 << 30),
    "4090": ("NVIDIA GeForce RTX 4090", 8, 9, 128, 101_376, 24 << 30),
    "5090": ("NVIDIA GeForce RTX 5090", 12, 0, 170, 101_376, 32 << 30),
}


class Settings(ctypes.Structure):
    """The layout is that of settings.h. PyTorch reads the card's properties once, and `numbers` is fixed for a process;
    a test may change the rest at any time."""

    _fields_ = (
        ("name", ctypes.c_char * 96),
        ("major", ctypes.c_int),  # compute capability
        ("minor", ctypes.c_int),
        ("processors", ctypes.c_int),
        ("shared_bytes", ctypes.c_int),  # the most that a block may ask for
        ("driver", ctypes.c_int),  # the newest CUDA that it supports
        ("vram_bytes", ctypes.c_size_t),
        ("taken_bytes", ctypes.c_size_t),  # of the VRAM, by other programs
        ("pinned_bytes_max", ctypes.c_size_t),
        ("convolution_workspace_bytes", ctypes.c_size_t),  # of cuDNN's first engine
        ("numbers", ctypes.c_bool),  # without them nothing is computed, and device memory reads as 0 and costs no RAM
        ("abort_on_race", ctypes.c_bool),  # otherwise they are kept for `take_races`
        ("loads_modules", ctypes.c_bool),  # otherwise the driver refuses what NVRTC has compiled
        ("spills", ctypes.c_bool),  # what exceeds the VRAM goes to RAM instead of being refused, as under WSL2
        ("rounding", ctypes.c_double),  # relative noise on matrix products and convolutions, the same at each call
        ("launch_ms", ctypes.c_double),  # virtual duration of a launch, for `Event.elapsed_time`
        ("queue_depth", ctypes.c_uint64),  # launches by which the device lags behind the host
        ("failure", ctypes.c_int),  # a kernel launch returns this error, once
        ("failure_after", ctypes.c_uint64),  # launches that succeed before that one
    )


_DEFAULTS = {
    "driver": 13_000,
    "taken_bytes": 0,
    "pinned_bytes_max": UNLIMITED,
    "convolution_workspace_bytes": 1 << 20,
    "numbers": True,
    "abort_on_race": True,
    "loads_modules": True,
    "spills": False,
    "rounding": 0.0,
    "launch_ms": 0.01,
    "queue_depth": 1_024,
    "failure": 0,
    "failure_after": 0,
}


@dataclass(frozen=True)
class Counts:
    """What a process has asked of the GPU."""

    kernels: Counter[str]  # by name, which is mangled for PyTorch's
    libraries: Counter[str]  # calls of cuBLAS, cuDNN and cuFFT that would launch work
    copies: Counter[str]  # upload, download, copy, memset
    bytes: Counter[str]  # upload, download, copy, pinned
    syncs: Counter[str]  # what the host waited for: stream, event, device

    @property
    def launches(self) -> int:
        return self.kernels.total() + self.libraries.total() + self.copies.total()

    def launches_of(self, part_of_name: str) -> int:
        return sum(count for name, count in (self.kernels + self.libraries).items() if part_of_name in name)


def is_active() -> bool:
    """Whether this process has the mock GPU."""
    return DRIVER.exists()


def restart_on_mock() -> None:
    """Restart this script with the mock GPU's Python and a worker's environment, unless it has the mock already."""
    from cyxnode.executor.device.determinism import DEFAULT_CPU_SETTINGS

    python = Path(sys.prefix, "cuda", "bin", "python")
    if not python.exists():
        sys.exit("error: this needs the mock GPU (fix: make mock-cuda)")
    if not is_active():
        os.execve(python, [python, *sys.argv], os.environ | DEFAULT_CPU_SETTINGS.environment)


@cache
def library() -> ctypes.CDLL:
    """Loaded globally and before PyTorch, its functions take the place of those in NVIDIA's libraries."""
    loaded = ctypes.CDLL(str(DRIVER), ctypes.RTLD_GLOBAL)
    ctypes.CDLL(str(HERE / "libnvidia-ml.so.1"))
    loaded.mock_settings.restype = ctypes.POINTER(Settings)
    loaded.mock_take_counts.restype = loaded.mock_take_races.restype = ctypes.c_char_p
    loaded.mock_used_bytes.restype = ctypes.c_size_t
    assert loaded.mock_settings_size() == ctypes.sizeof(Settings), "settings.h and `Settings` differ"
    return loaded


def settings() -> Settings:
    """The driver's own: a change has effect at once."""
    return library().mock_settings().contents


def configure(**changes: object) -> None:
    """Change fields of `settings()`."""
    if unknown := changes.keys() - dict(Settings._fields_).keys():
        raise ValueError(f"the mock GPU has no setting {', '.join(sorted(unknown))}")
    for name, value in changes.items():
        setattr(settings(), name, value.encode() if isinstance(value, str) else value)


def reset() -> None:
    """Return to the defaults, with what the environment changes of them."""
    chosen = json.loads(os.environ.get(VARIABLE, "{}"))
    for name in "stopped_by", "faults", "is_qualified", "arithmetic", "skips_half_batch":
        chosen.pop(name, None)
    card = dict(zip(_CARD_FIELDS, CARDS[chosen.pop("card", "3060")], strict=True))
    configure(**_DEFAULTS | card | chosen)


def take_counts() -> Counts:
    """Since the last call."""
    found = {field.name: Counter[str]() for field in fields(Counts)}
    for line in library().mock_take_counts().decode().splitlines():
        kind, name, count = line.split("\t")
        found[kind][name] = int(count)
    return Counts(**found)


def take_races() -> list[str]:
    """A description of each kind of race since the last call."""
    return library().mock_take_races().decode().splitlines()


def used_bytes() -> int:
    """The VRAM that this process holds, cached blocks of PyTorch's allocator included."""
    return library().mock_used_bytes()


@contextmanager
def without_cudnn() -> Iterator[None]:
    """The mock lacks cuDNN's RNNs. In here recurrent layers take PyTorch's fused cells."""
    import torch

    before = torch.backends.cudnn.enabled
    torch.backends.cudnn.enabled = False
    try:
        yield
    finally:
        torch.backends.cudnn.enabled = before
