"""Detects GPUs and access problems from /dev, /proc and /sys, without importing torch.

The checks that need torch (its build, the driver version and the architecture) are in `startup.py`.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from contextlib import suppress
from importlib import util
from pathlib import Path

from ...protocol.errors import LocalError

_NVIDIA_VENDOR = "0x10de"
_DISPLAY_CLASS = "0x03"
_WSL_CUDA = ("usr/lib/wsl/lib/libcuda.so*", "usr/lib/wsl/drivers/*/libcuda.so*")  # a container has only the second
_MODPROBE_TIMEOUT_S = 20.0


def find_gpu(root: Path = Path("/")) -> bool:
    """Return whether there is a GPU to try. Raises LocalError, with a fix, if this process cannot open it."""
    if os.environ.get("CUDA_VISIBLE_DEVICES", "0").strip() in ("", "-1"):
        return False  # the operator has hidden all GPUs
    dev = root / "dev"
    if not (dev / "nvidiactl").exists() and (other_files := _other_device_files(root)):
        _check_access(other_files)
        return True
    if not (dev / "nvidiactl").exists() and not (root / "proc/driver/nvidia").exists():
        if _on_pci_bus(root):
            raise _unusable(
                "an NVIDIA GPU is installed, but its driver is not loaded", "install NVIDIA's driver, reboot"
            )
        return False
    if _missing_device_file(dev) and root == Path("/"):
        _create_device_files()
    if missing := _missing_device_file(dev):
        fix = "run `sudo nvidia-modprobe -u -c=0` after each boot; start a container with `--gpus all`"
        raise _unusable(f"the NVIDIA driver is loaded, but /dev/{missing} is missing", fix)
    _check_access([dev / "nvidiactl", dev / "nvidia-uvm", *_gpu_files(dev)[:1]])
    return True


def _other_device_files(root: Path) -> list[Path]:
    """Return the device files of WSL2 and ROCm, if PyTorch can use them.

    Their presence is not enough: every WSL2 system has /dev/dxg, and even integrated AMD graphics have /dev/kfd.
    """
    device_files = [path for path in (root / "dev/dxg", root / "dev/kfd") if path.exists()]
    if not device_files or _torch_is_for_rocm():
        return device_files
    has_cuda = any(any(root.glob(pattern)) for pattern in _WSL_CUDA)
    return [path for path in device_files if path.name == "dxg" and has_cuda]


def _torch_is_for_rocm() -> bool:
    if (spec := util.find_spec("torch")) is not None and spec.origin is not None:
        with suppress(OSError):
            source = Path(spec.origin).with_name("version.py").read_text()
            return re.search(r"^hip\b.*= '", source, re.MULTILINE) is not None
    return False


def _gpu_files(dev: Path) -> list[Path]:
    """Return each GPU's device file, accessible ones first."""
    return sorted(dev.glob("nvidia[0-9]*"), key=lambda path: not _accessible(path))


def _missing_device_file(dev: Path) -> str:
    missing_names = [name for name in ("nvidiactl", "nvidia-uvm") if not (dev / name).exists()]
    if missing_names:
        return missing_names[0]
    return "" if _gpu_files(dev) else "nvidia0"


def _create_device_files() -> None:
    """Run nvidia-modprobe. CUDA normally runs this setuid helper on first use, but cannot inside the sandbox."""
    if helper := shutil.which("nvidia-modprobe"):
        for arguments in (["-c=0"], ["-u", "-c=0"]):
            with suppress(OSError, subprocess.TimeoutExpired):
                subprocess.run([helper, *arguments], capture_output=True, timeout=_MODPROBE_TIMEOUT_S, check=False)


def _accessible(path: Path) -> bool:
    return os.access(path, os.R_OK | os.W_OK)


def _check_access(paths: list[Path]) -> None:
    for path in paths:
        if not _accessible(path):
            fix = f"add this user to the group that `ls -l /dev/{path.name}` shows, and log in again"
            raise _unusable(f"this user may not open /dev/{path.name}", fix)


def _on_pci_bus(root: Path) -> bool:
    for device in (root / "sys/bus/pci/devices").glob("*"):
        with suppress(OSError):
            vendor, kind = ((device / name).read_text().strip() for name in ("vendor", "class"))
            if vendor == _NVIDIA_VENDOR and kind.startswith(_DISPLAY_CLASS):
                return True
    return False


def _unusable(message: str, fix: str) -> LocalError:
    return LocalError(message, field="device", fix=fix)
