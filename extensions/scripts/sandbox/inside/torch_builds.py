"""Builds a source package that needs PyTorch, such as flash-attn, against the job's.

An isolated build either lacks PyTorch or downloads the latest, and an extension works only with the one that it was
built for. So no isolated build may install PyTorch, and one that fails for lack of it is repeated in the job's
environment, with its other build requirements beside that. Neither pip nor uv knows which PyTorch a cached wheel was
built for, so each PyTorch has caches of its own.
"""

from __future__ import annotations

import os
import re
from pathlib import Path

from . import CACHE, HOME
from .environment import visible_folders
from .packages import metadata_folders

BUILD_TOOLS = Path(HOME, ".environments", "build-tools")
_BUILD_REQUIREMENTS = re.compile(r"No solution found when resolving: ((?:`[^`]+`,? ?)+)")


def build_variables(python: Path, variables: dict[str, str]) -> dict[str, str]:
    """Return an installer's variables with those for the PyTorch of an environment, if that has one."""
    torch = metadata_folders(visible_folders(python)).get("torch")
    if torch is None:
        return variables
    caches = {f"{tool.upper()}_CACHE_DIR": f"{CACHE}/{tool}-for-{torch.stem}" for tool in ("pip", "uv")}
    names = ("UV_BUILD_CONSTRAINT", "PIP_BUILD_CONSTRAINT")
    return caches | variables | {name: f"{variables.get(name, '')} {no_torch_file()}".strip() for name in names}


def no_torch_file() -> Path:
    """Return a file of constraints that no PyTorch meets."""
    if not (file := BUILD_TOOLS.with_name("no-torch.txt")).exists():
        file.write_text("torch<0\n")
    return file


def tool_variables() -> dict[str, str]:
    """Return the variables with which a build in the job's environment finds its other requirements."""
    folders = {"PYTHONPATH": BUILD_TOOLS, "PATH": BUILD_TOOLS / "bin"}
    return {name: f"{folder}:{os.environ.get(name, '')}".rstrip(":") for name, folder in folders.items()}


def lacks_torch(output: str) -> bool:
    """Return whether an installer has failed because a build has not got PyTorch."""
    is_declared = any(re.match(r"torch(?![\w.-])", text) for text in _build_requirements(output))
    return is_declared or "No module named 'torch'" in output or "(constraint) torch<0" in output


def build_tools(output: str) -> list[str]:
    """Return the requirements of the build that has failed, or else those that every `setup.py` may expect."""
    return _build_requirements(output) or ["setuptools", "wheel"]


def unmet_build_tools(output: str) -> set[str]:
    """Return the requirements other than PyTorch that pip's `--check-build-dependencies` has found unmet."""
    missing = "".join(re.findall(r"Some build dependencies for .* are missing: (.*)", output))
    texts = [text for _, text in re.findall(r"""(['"])(.+?)\1(?:, |\.$)""", missing)]
    conflicts = "".join(re.findall(r"conflict with the backend dependencies: (.*)", output))
    texts += re.findall(r"is incompatible with (.+?)(?:, |\.$)", conflicts)
    return {text for text in texts if not re.match(r"torch(?![\w.-])", text)}


def _build_requirements(output: str) -> list[str]:
    match = _BUILD_REQUIREMENTS.search(" ".join(output.split()))
    return re.findall(r"`([^`]+)`", match[1]) if match else []
