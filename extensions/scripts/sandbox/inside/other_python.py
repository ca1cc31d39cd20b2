"""Runs a project that excludes the node's Python on another one, which uv finds on the machine or downloads.

The node's packages are built for its own Python, so such a job has no layers. uv fills its environment as in the
author's shell (`plain.py`). If any of that fails, the job is installed on the node's Python.

The range is `requires-python` in `pyproject.toml` or inline metadata; Poetry's and `setup.py`'s are not read. uv takes
a Python from /usr, or downloads one from GitHub. `.python-version` alone changes nothing, because another Python costs
a download of PyTorch.
"""

from __future__ import annotations

import os
import platform
import re
import subprocess
import sys
import tomllib
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from packaging.specifiers import SpecifierSet

from . import JOB_ENVIRONMENT
from .environment import FinalFailure, SetupFailed, say
from .project import Project
from .uv import find_uv

_MINOR_VERSIONS = range(8, 30)  # uv has no Python before 3.8.
_PATCH_VERSIONS = range(40)
_fallback_reasons = list[str]()


def python_requests(project: Project | None, metadata: str | None = None, chosen: str = "") -> list[str]:
    """Return what uv may be asked for, the best first, or nothing if the node's Python will do.

    A version that is `chosen`, or in UV_PYTHON, wins over `requires-python`. `.python-version` only chooses among the
    versions of that range, because leaving the node's Python costs a download of PyTorch.
    """
    if chosen := chosen or os.environ.get("UV_PYTHON", ""):
        is_nodes = f"{platform.python_version()}.".startswith(f"{chosen.removeprefix('python')}.".lstrip("."))
        return [] if is_nodes or os.path.realpath(chosen) == os.path.realpath(sys.executable) else [chosen]
    try:
        table = tomllib.loads(metadata) if metadata is not None else (project and project.get("project")) or {}
        versions = SpecifierSet(table.get("requires-python", ""))
    except (ValueError, TypeError, AttributeError):  # Installing on the node's Python reports this.
        return []
    if versions.contains(platform.python_version(), prereleases=True):
        return []
    minors = [minor for minor in _MINOR_VERSIONS if any(f"3.{minor}.{patch}" in versions for patch in _PATCH_VERSIONS)]
    preferred_minor = (project and _pinned_minor(project)) or sys.version_info.minor
    minors.sort(key=lambda minor: abs(minor - preferred_minor))
    return [f"{versions},==3.{minors[0]}.*", str(versions)] if minors else [str(versions)]


def _pinned_minor(project: Project) -> int | None:
    with suppress(OSError):
        if match := re.search(rb"(?m)^3\.(\d\d?)\b", (project.folder / ".python-version").read_bytes()):
            return int(match[1])
    return None


def find_python(requests: Sequence[str]) -> Path | None:
    """Return an interpreter for one of the requests, after downloading the first if necessary. Says if none is had."""
    if not requests:
        return None
    verdict = Path(JOB_ENVIRONMENT, "no-other-python")  # A failed download is not repeated for each command.
    if verdict.exists() and verdict.read_text() == requests[0]:
        return None
    python = _get_python(requests)
    if python is None:
        say_fallback(f"The job asks for Python {requests[-1]}, which uv can neither find nor download from GitHub")
        verdict.parent.mkdir(exist_ok=True)
        verdict.write_text(requests[0])
    return python


def say_fallback(reason: str) -> None:
    """Say why the job gets the node's Python instead of another, unless an earlier step of the setup has."""
    if not _fallback_reasons:
        say(f"{reason}, so the job gets the node's {platform.python_version()}.")
    _fallback_reasons.append(reason)


def _get_python(requests: Sequence[str]) -> Path | None:
    if python := _installed_python(requests[0]):
        return python
    _uv_python("install", "--no-bin", "--no-progress", "--", requests[0], is_quiet=False)
    return next(filter(None, map(_installed_python, requests)), None)


def _installed_python(request: str) -> Path | None:
    path = _uv_python("find", "--no-project", "--system", "--no-python-downloads", "--", request)
    return Path(path) if path else None


def _uv_python(*arguments: str, is_quiet: bool = True) -> str:
    """Return the output of `uv python`, or nothing if it fails."""
    with suppress(SetupFailed):
        variables = {"UV_HTTP_RETRIES": "1", **os.environ}
        command = [find_uv(), "python", "--color=never", *arguments]
        errors = subprocess.DEVNULL if is_quiet else None
        process = subprocess.run(command, stdout=subprocess.PIPE, stderr=errors, env=variables, text=True)
        return "" if process.returncode else process.stdout.strip()
    return ""


def recorded_python(version: str, *, is_plain: bool) -> Path | None:
    """Return the interpreter for a snapshot, or None if layers on the node's will do. Raises FinalFailure.

    Any patch release of the recorded version serves, since they all run the same wheels.
    """
    minor_version = ".".join(version.split(".")[:2])
    is_nodes = minor_version == f"3.{sys.version_info.minor}"
    if is_nodes and not is_plain:
        return None
    python = None if version == platform.python_version() else _installed_python(version)
    if python := python or (Path(sys.executable) if is_nodes else _get_python([minor_version])):
        return python
    problem = f"the earlier run had Python {minor_version:.20}, which uv can neither find nor download from GitHub"
    raise FinalFailure(f"{problem}, and a rerun can choose the versions anew; add --upgrade")
