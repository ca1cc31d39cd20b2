"""Matches torchvision and torchaudio to the node's build of PyTorch, and does without PyTorch's index if it must."""

from __future__ import annotations

import re
import subprocess
from collections.abc import Callable
from functools import cache
from pathlib import Path

from .environment import say, site_packages
from .packages import installed_packages

TORCH_COMPANIONS = ("torchvision", "torchaudio")  # Each release works with one release and one build of PyTorch.
TORCH_FAMILY = ("torch", *TORCH_COMPANIONS)
_INDEX = "https://download.pytorch.org/whl"
_INDEX_TIMEOUT_S = 20


def match_torch_build(python: Path, torch_version: str, install: Callable[[str, str], bool]) -> bool:
    """Replace PyPI's companions of PyTorch if they do not load with the node's build. Return whether all load.

    `install` gets an index and a requirement, and returns whether it has succeeded.
    """
    build = torch_version.partition("+")[2]
    packages = installed_packages([str(site_packages(python.parent.parent))])
    for name in TORCH_COMPANIONS if build else ():
        if name in packages and subprocess.call([python, "-I", "-c", f"import {name}"], stderr=subprocess.DEVNULL):
            version = packages[name].version.partition("+")[0]
            if not _reaches_index() or not install(f"{_INDEX}/{build}", f"{name}=={version}+{build}"):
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
    return bool(re.search(r"//download(-r2)?\.pytorch\.org/", str(setting))) and not _reaches_index()


def without_build(requirement: str) -> str:
    """Return a requirement as PyPI can meet it: `torch==2.6.0` for `torch==2.6.0+cu124`."""
    return re.sub(r"^(torch\w* *==[\d. ]+)\+\w+", r"\1", requirement)


@cache
def _reaches_index() -> bool:
    from urllib.request import Request, urlopen  # A job that installs nothing should not wait for this import.

    try:
        urlopen(Request(f"{_INDEX}/cpu/torch/", headers={"User-Agent": "cyxnode"}), timeout=_INDEX_TIMEOUT_S).close()
    except OSError:
        say("PyTorch's index cannot be reached, so what the node lacks comes from PyPI.")
        return False
    return True
