"""Compiles the kernels in memory with NVRTC, the compiler library that PyTorch's CUDA build depends on.

Triton would need a C compiler and a writable cache, and shipped PTX would be a generated file to maintain.
"""

from __future__ import annotations

import ctypes
import sys
from ctypes import byref, c_char_p, c_int, c_size_t, c_void_p
from pathlib import Path

from .launcher import KernelError

_WHEEL_FOLDERS = ("nvidia/cu{major}/lib", "nvidia/cuda_nvrtc/lib", "torch/lib")
"""Where wheels put the library: from CUDA 13 on, before it, and in builds of torch that bundle it."""
_CACHES_FROM = 12, 9  # later versions write what they compile into the home directory, unless told not to


class Nvrtc:
    """The NVRTC library of one major version of CUDA. Raises KernelError."""

    def __init__(self, major: int) -> None:
        self._library = _load(major)
        self._library.nvrtcGetErrorString.restype = c_char_p
        library_major = c_int()
        minor = c_int()
        count = c_int()
        self._call("nvrtcVersion", byref(library_major), byref(minor))
        self.version = library_major.value, minor.value
        self._call("nvrtcGetNumSupportedArchs", byref(count))
        architectures = (c_int * count.value)()
        self._call("nvrtcGetSupportedArchs", architectures)
        self.architectures: list[int] = sorted(architectures)
        """The supported compute capabilities, with 86 for 8.6."""

    def compile(self, source: bytes, architecture: int) -> bytes:
        """Compile `source` to a cubin, or for an unknown architecture to PTX, which the driver compiles on load."""
        candidates = [candidate for candidate in self.architectures if candidate <= architecture]
        if not candidates:
            raise KernelError(f"NVRTC {self.version[0]}.{self.version[1]} no longer compiles for sm_{architecture}")
        is_supported = candidates[-1] == architecture
        target = "sm" if is_supported else "compute"
        output = "CUBIN" if is_supported else "PTX"
        options = [f"--gpu-architecture={target}_{candidates[-1]}".encode(), b"--std=c++17"]
        if self.version >= _CACHES_FROM:
            options.append(b"--no-cache")
        program = c_void_p()
        self._call("nvrtcCreateProgram", byref(program), source, b"kernels.cu", 0, None, None)
        try:
            status = self._library.nvrtcCompileProgram(program, len(options), (c_char_p * len(options))(*options))
            if status:
                log = self._read(program, "ProgramLog").rstrip(b"\0\n").decode(errors="replace")
                raise KernelError(f"NVRTC cannot compile the kernels: {self._describe(status)}: {log}")
            return self._read(program, output)
        finally:
            self._library.nvrtcDestroyProgram(byref(program))

    def _read(self, program: c_void_p, artifact: str) -> bytes:
        size = c_size_t()
        self._call(f"nvrtcGet{artifact}Size", program, byref(size))
        buffer = ctypes.create_string_buffer(size.value)
        self._call(f"nvrtcGet{artifact}", program, buffer)
        return buffer.raw

    def _call(self, name: str, *arguments: object) -> None:
        if status := getattr(self._library, name)(*arguments):
            raise KernelError(f"{name} failed: {self._describe(status)}")

    def _describe(self, status: int) -> str:
        return str(self._library.nvrtcGetErrorString(status).decode())


def _load(major: int) -> ctypes.CDLL:
    name = f"libnvrtc.so.{major}"
    folders = (Path(root, folder.format(major=major)) for root in sys.path for folder in _WHEEL_FOLDERS)
    folder = next((candidate for candidate in folders if (candidate / name).exists()), None)
    try:
        if folder is None:
            return ctypes.CDLL(name)
        # Preload the builtins: NVRTC opens them by bare name, and a wheel's folder is not on the loader's path.
        for builtins in folder.glob(f"libnvrtc-builtins.so.{major}.*"):
            ctypes.CDLL(str(builtins))
        return ctypes.CDLL(str(folder / name))
    except OSError as error:
        raise KernelError(f"NVRTC cannot be loaded: {error}", fix="reinstall PyTorch's CUDA build") from error
