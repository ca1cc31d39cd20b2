"""Loads and launches the kernels through the CUDA driver, in torch's context and on torch's current stream.

Tests run the same kernel bodies on the CPU as coroutines, so they use no warp intrinsics or atomics.
"""

from __future__ import annotations

import ctypes
from collections.abc import Callable
from ctypes import POINTER, byref, c_char_p, c_int, c_uint, c_void_p
from typing import Any

import torch
from torch import Tensor

from .launcher import SOURCE, THREADS, KernelError
from .nvrtc import Nvrtc

DRIVER = "libcuda.so.1"
_SIGNATURES: dict[str, list[Any]] = {
    "cuInit": [c_uint],
    "cuGetErrorString": [c_int, POINTER(c_char_p)],
    "cuDeviceGet": [POINTER(c_int), c_int],
    "cuDevicePrimaryCtxRetain": [POINTER(c_void_p), c_int],
    "cuCtxPushCurrent_v2": [c_void_p],
    "cuCtxPopCurrent_v2": [POINTER(c_void_p)],
    "cuModuleLoadData": [POINTER(c_void_p), c_char_p],
    "cuModuleGetFunction": [POINTER(c_void_p), c_void_p, c_char_p],
    # function; grid x, y, z; block x, y, z; dynamic shared memory; stream; parameters; extra
    "cuLaunchKernel": [c_void_p, *[c_uint] * 7, c_void_p, POINTER(c_void_p), POINTER(c_void_p)],
}


class CudaLauncher:
    """A compiled `image` of the kernels on GPU `index`. `stream` gives the handle of the stream to launch on.

    It uses the device's primary context, as torch does, and makes it current for each call: the threads in which
    autograd runs a backward pass may have none. Raises KernelError."""

    def __init__(self, image: bytes, index: int, stream: Callable[[], int], driver: str = DRIVER) -> None:
        try:
            library = ctypes.CDLL(driver)
            self._driver = {name: getattr(library, name) for name in _SIGNATURES}
        except (OSError, AttributeError) as error:
            raise KernelError(f"the CUDA driver cannot be loaded: {error}") from error
        for name, signature in _SIGNATURES.items():
            self._driver[name].argtypes = signature
        self._stream = stream
        self._context = c_void_p()
        device = c_int()
        module = c_void_p()
        self._call("cuInit", 0)
        self._call("cuDeviceGet", byref(device), index)
        self._call("cuDevicePrimaryCtxRetain", byref(self._context), device)
        self._call_in_context("cuModuleLoadData", byref(module), image)
        self._functions = {name: c_void_p() for name in THREADS}
        for name, function in self._functions.items():
            self._call_in_context("cuModuleGetFunction", byref(function), module, name.encode())

    def address(self, tensor: Tensor) -> int:
        return tensor.data_ptr()

    def launch(self, name: str, blocks: int, arguments: ctypes.Structure) -> None:
        """Queue a kernel on the current stream. The driver copies the arguments before this returns."""
        parameters = (c_void_p * 1)(ctypes.addressof(arguments))
        shape = blocks, 1, 1, THREADS[name], 1, 1
        self._call_in_context("cuLaunchKernel", self._functions[name], *shape, 0, self._stream(), parameters, None)

    def _call_in_context(self, name: str, *arguments: object) -> None:
        self._call("cuCtxPushCurrent_v2", self._context)
        try:
            self._call(name, *arguments)
        finally:
            self._driver["cuCtxPopCurrent_v2"](byref(c_void_p()))

    def _call(self, name: str, *arguments: object) -> None:
        if status := self._driver[name](*arguments):
            text = c_char_p()
            self._driver["cuGetErrorString"](status, byref(text))
            raise KernelError(f"CUDA error: {(text.value or b'unknown').decode()} ({name} returned {status})")


def cuda_launcher(device: torch.device) -> CudaLauncher:
    """Compile the kernels for a GPU and load them. Raises KernelError."""
    if torch.version.cuda is None:
        raise KernelError("this build of PyTorch is not for CUDA, so it has no NVRTC")
    major, minor = torch.cuda.get_device_capability(device)
    image = Nvrtc(int(torch.version.cuda.partition(".")[0])).compile(SOURCE.read_bytes(), 10 * major + minor)
    return CudaLauncher(image, device.index, lambda: torch.cuda.current_stream(device).cuda_stream)
