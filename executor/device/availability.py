"""Whether this machine has a GPU, and what keeps a process from opening it. Reads /dev, /proc and /sys; loads no torch.

What only torch can tell (its build, the driver's age, the architecture) is checked by `startup.py` in the worker.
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
    """Whether there is a GPU to try. Raises LocalError, with the fix, for one that this process cannot open."""
    if os.environ.get("CUDA_VISIBLE_DEVICES", "0").strip() in ("", "-1"):
        return False  # the operator has hidden it
    dev = root / "dev"
    if not (dev / "nvidiactl").exists() and (others := _other_device_files(root)):
        _check_access(others)
        return True
    if not (dev / "nvidiactl").exists() and not (root / "proc/driver/nvidia").exists():
        if _on_pci_bus(root):
            raise _unusable(
                "an NVIDIA GPU is installed, but its driver is not loaded", "install NVIDIA's driver, reboot"
            )
        return False
    if _missing(dev) and root == Path("/"):
        _create_device_files()
    if missing := _missing(dev):
        fix = "run `sudo nvidia-modprobe -u -c=0` after each boot; start a container with `--gpus all`"
        raise _unusable(f"the NVIDIA driver is loaded, but /dev/{missing} is missing", fix)
    _check_access([dev / "nvidiactl", dev / "nvidia-uvm", *_gpu_files(dev)[:1]])
    return True


def _other_device_files(root: Path) -> list[Path]:
    """Those of WSL2 and ROCm, if PyTorch can compute through them. Any Windows machine has /dev/dxg, and any AMD
    graphics, even a CPU's own, has /dev/kfd."""
    present = [path for path in (root / "dev/dxg", root / "dev/kfd") if path.exists()]
    if not present or _torch_is_for_rocm():
        return present
    has_cuda = any(any(root.glob(pattern)) for pattern in _WSL_CUDA)
    return [path for path in present if path.name == "dxg" and has_cuda]


def _torch_is_for_rocm() -> bool:
    if (spec := util.find_spec("torch")) is not None and spec.origin is not None:
        with suppress(OSError):
            source = Path(spec.origin).with_name("version.py").read_text()
            return re.search(r"^hip\b.*= '", source, re.MULTILINE) is not None
    return False


def _gpu_files(dev: Path) -> list[Path]:
    """One for each GPU, the accessible ones first."""
    return sorted(dev.glob("nvidia[0-9]*"), key=lambda path: not _accessible(path))


def _missing(dev: Path) -> str:
    absent = [name for name in ("nvidiactl", "nvidia-uvm") if not (dev / name).exists()]
    return absent[0] if absent else "" if _gpu_files(dev) else "nvidia0"


def _create_device_files() -> None:
    """CUDA runs this setuid helper by itself at its first use after a boot, but cannot from inside the sandbox."""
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
