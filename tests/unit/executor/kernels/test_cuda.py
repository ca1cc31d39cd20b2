"""The path to a GPU as far as it goes without one: the real NVRTC, and the launcher against a fake driver."""

import ctypes
import functools
import io
import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace

import pytest
import torch
from elftools.elf.elffile import ELFFile

from cyxnode.executor.device.failures import device_failure
from cyxnode.executor.kernels import cuda, device
from cyxnode.executor.kernels.cuda import CudaLauncher
from cyxnode.executor.kernels.launcher import SOURCE, THREADS, KernelError
from cyxnode.executor.kernels.nvrtc import Nvrtc
from cyxnode.executor.kernels.selftest import self_test
from support.training import host_kernels

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="NVRTC is installed on Linux only")]
CPU = torch.device("cpu")
STREAM = 0x7000_0000_00E0


@functools.cache
def compiled(architecture):
    return Nvrtc(13).compile(SOURCE.read_bytes(), architecture)


@pytest.fixture(scope="module")
def driver(tmp_path_factory):
    library = tmp_path_factory.mktemp("driver") / "libcuda.so.1"
    source = Path(__file__).with_name("fake_driver.cpp")
    command = [*host_kernels.compiler(), "-std=c++17", "-shared", "-fPIC", "-I/usr/local/cuda/include"]
    subprocess.run([*command, source, host_kernels.build(), "-o", library], check=True)
    return str(library)


@pytest.mark.parametrize("architecture", [80, *(pytest.param(one, marks=pytest.mark.long) for one in (75, 90, 120))])
def test_nvrtc_compiles_every_kernel(architecture):
    cubin = ELFFile(io.BytesIO(compiled(architecture)))
    assert cubin["e_machine"] == "EM_CUDA"
    assert all(cubin.get_section_by_name(f".text.{name}").data_size for name in THREADS)


def test_a_newer_gpu_gets_ptx_whose_parameters_are_those_of_the_launcher():
    ptx = compiled(999)
    assert ptx.endswith(b"\0") and b".local" not in ptx  # nothing is spilled out of registers
    entries = re.findall(r"\.entry (\w+)\(\s*\.param \.align 8 \.b8 \w+\[(\d+)\]\s*\)\s*\.maxntid (\d+)", ptx.decode())
    structs = dict.fromkeys(THREADS, device._HashArguments)
    structs |= {"philox": device._PhiloxArguments, "dequantize": device._DequantizeArguments}
    expected = {(name, str(ctypes.sizeof(structs[name])), str(threads)) for name, threads in THREADS.items()}
    assert set(entries) == expected


def test_failures_of_nvrtc_say_what_is_wrong():
    with pytest.raises(KernelError, match='identifier "missing" is undefined'):
        Nvrtc(13).compile(b"__global__ void broken() { missing(); }", 80)
    with pytest.raises(KernelError, match="no longer compiles for sm_35"):
        compiled(35)
    with pytest.raises(KernelError, match=r"libnvrtc\.so\.99.*fix"):
        Nvrtc(99)


def test_the_self_test_passes_through_the_driver_from_any_thread(driver, monkeypatch):
    monkeypatch.setattr(torch.version, "cuda", "13.0")
    monkeypatch.setattr(torch.cuda, "get_device_capability", lambda _: (8, 0))
    monkeypatch.setattr(torch.cuda, "current_stream", lambda _: SimpleNamespace(cuda_stream=STREAM))
    monkeypatch.setattr(cuda, "CudaLauncher", functools.partial(CudaLauncher, driver=driver))
    kernels = device.DeviceKernels(CPU, cuda.cuda_launcher(torch.device("cuda", 1)))
    with ThreadPoolExecutor(1) as other:
        other.submit(self_test, kernels).result()
    library = ctypes.CDLL(driver)
    assert ctypes.c_void_p.in_dll(library, "last_stream").value == STREAM and library.context_depth() == 0


def test_failures_of_the_driver_are_the_nodes(driver):
    for image, index, library, message in [
        (compiled(80), 1, "/nonexistent/libcuda.so.1", "driver cannot be loaded"),
        (compiled(80), 0, driver, "invalid device ordinal"),
        (b"rubbish", 1, driver, "image is invalid"),
    ]:
        with pytest.raises(KernelError, match=message):
            CudaLauncher(image, index, lambda: 0, library)
    kernels = device.DeviceKernels(CPU, CudaLauncher(compiled(80), 1, lambda: 0, driver))
    status = ctypes.c_int.in_dll(ctypes.CDLL(driver), "launch_status")
    status.value = 719
    with pytest.raises(KernelError, match="cuLaunchKernel returned 719") as raised:
        kernels.blake3([torch.ones(3)])
    status.value = 0
    assert device_failure(raised.value) is not None and ctypes.CDLL(driver).context_depth() == 0
