"""Chooses the builds of PyTorch and its companions, and does without PyTorch's index if it must.

The node's own build was chosen for its driver and its cards. So another version of PyTorch comes in that build, or in
the newest one for an older CUDA, which the same driver runs.
"""

from __future__ import annotations

import os
import re
import subprocess
from collections.abc import Callable, Sequence
from functools import cache
from pathlib import Path

from .environment import FinalFailure, is_installed_by_job, say, site_packages, visible_folders
from .packages import installed_packages, metadata_folders

TORCH_COMPANIONS = ("torchvision", "torchaudio")  # Each release works with one release and one build of PyTorch.
TORCH_FAMILY = ("torch", *TORCH_COMPANIONS)
TORCH_LIBRARIES = ("nvidia-", "cuda-", "triton")  # Each build of PyTorch has its own.
_CUDA_BUILDS = ("cu132", "cu130", "cu129", "cu128", "cu126", "cu124", "cu121", "cu118", "cu117")
_GPU_TEST = "import torch; torch.ones(1, device='cuda').add(1).item()"
_INDEX = "https://download.pytorch.org/whl"
_INDEX_TIMEOUT_S = 20


def torch_build(layers: Sequence[str]) -> str:
    """Return the build of the PyTorch in these layers, such as `cpu` or `cu126`, or "" if that is not known."""
    if (folder := metadata_folders(layers).get("torch")) is None:
        return ""
    file = folder.with_name("torch") / "version.py"  # PyPI's builds have no suffix.
    cuda = re.search(r"(?m)^cuda\b.*= '(\d+)\.(\d+)", file.read_text()) if file.is_file() else None
    return f"cu{cuda[1]}{cuda[2]}" if cuda else folder.stem.partition("+")[2]


def suitable_builds(node_folders: Sequence[str]) -> list[str]:
    """Return the builds that the node runs, the best first, or none if the job has chosen one itself."""
    build = torch_build(node_folders)
    if not build or "UV_TORCH_BACKEND" in os.environ:
        return []
    return list(_CUDA_BUILDS[_CUDA_BUILDS.index(build) :]) if build in _CUDA_BUILDS else [build]


def check_gpu(python: Path, node_folders: Sequence[str]) -> None:
    """Raise FinalFailure if the job has installed a PyTorch that cannot use its GPU, and so would train on the CPU."""
    own_folder, *layers = visible_folders(python)
    torch = installed_packages([own_folder, *filter(is_installed_by_job, layers)]).get("torch")
    if torch is None or os.environ.get("CUDA_VISIBLE_DEVICES") in ("", "-1"):
        return
    test = subprocess.run([python, "-I", "-c", _GPU_TEST], stderr=subprocess.PIPE, errors="replace")
    if test.returncode:
        print(test.stderr, end="", flush=True)
        errors = re.findall(r"(?m)^[\w.]+Error: .*", test.stderr) or [f"exit code {test.returncode}"]
        problem = f"the job's PyTorch {torch.version} cannot use the node's GPU ({errors[-1]:.160})"
        if node_torch := installed_packages(node_folders).get("torch"):
            problem += f"; require the node's version {node_torch.version.partition('+')[0]} instead"
        raise FinalFailure(f"{problem}, or let it run on the CPU; add --env CUDA_VISIBLE_DEVICES=-1")


def match_torch_build(python: Path, torch_version: str, install: Callable[[str, str], bool]) -> bool:
    """Replace PyPI's companions of PyTorch if they do not load with the node's build. Return whether all load.

    `install` gets an index and a requirement, and returns whether it has succeeded.
    """
    build = torch_version.partition("+")[2]
    packages = installed_packages([str(site_packages(python.parent.parent))])
    for name in TORCH_COMPANIONS if build else ():
        if name in packages and subprocess.call([python, "-I", "-c", f"import {name}"], stderr=subprocess.DEVNULL):
            version = packages[name].version.partition("+")[0]
            if not reaches_index() or not install(f"{_INDEX}/{build}", f"{name}=={version}+{build}"):
                say(
                    f"PyPI's {name} {version} does not load with the node's PyTorch {torch_version}, and PyTorch's "
                    f"index has not given its {build} build. PyPI's build of PyTorch is installed, which is several GB."
                )
                return False
    return True


def names_unreachable_index(setting: object) -> bool:
    """Return whether a line or a table names PyTorch's index, and the job cannot reach that.

    PyPI has the same releases, in one build each. No other index is replaced so, because a private package's name may
    be a stranger's on PyPI.
    """
    return bool(re.search(r"//download(-r2)?\.pytorch\.org/", str(setting))) and not reaches_index()


def without_build(requirement: str) -> str:
    """Return a requirement as PyPI can meet it: `torch==2.6.0` for `torch==2.6.0+cu124`."""
    return re.sub(r"^(torch\w* *==[\d. ]+)\+\w+", r"\1", requirement)


@cache
def reaches_index() -> bool:
    from urllib.request import Request, urlopen  # A job that installs nothing should not wait for this import.

    try:
        urlopen(Request(f"{_INDEX}/cpu/torch/", headers={"User-Agent": "cyxnode"}), timeout=_INDEX_TIMEOUT_S).close()
    except OSError:
        say("PyTorch's index cannot be reached, so what the node lacks comes from PyPI.")
        return False
    return True
