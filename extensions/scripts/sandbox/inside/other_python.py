"""Runs a project that excludes the node's Python on another one, which uv finds on the machine or downloads.

The node's packages are built for its own Python, so such a job has no layers. uv fills its environment as in the
author's shell, from the cache of the buyer's home. If any of that fails, the job goes on with the node's Python.

The range is `requires-python` in `pyproject.toml` or inline metadata; Poetry's and `setup.py`'s are not read. uv takes
a Python from /usr, or downloads one from GitHub. `.python-version` alone changes nothing, because another Python costs
a download of PyTorch.
"""

from __future__ import annotations

import os
import platform
import re
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path

from packaging.specifiers import SpecifierSet

from . import JOB_ENVIRONMENT
from .environment import SetupFailed, say
from .imports import WELL_KNOWN_PACKAGES
from .project import Project
from .requirements import local_project
from .uv import UvFailed, find_uv, run_uv

_MINOR_VERSIONS = range(8, 30)  # uv has no Python before 3.8.
_PATCH_VERSIONS = range(40)
_PACKAGES = WELL_KNOWN_PACKAGES | {"torch": "torch", "numpy": "numpy"}  # Other jobs get these two from the node.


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
    python = _installed_python(requests[0])
    if python is None:
        _uv_python("install", "--no-bin", "--no-progress", "--", requests[0], is_quiet=False)
        python = next(filter(None, map(_installed_python, requests)), None)
    if python is None:
        say(
            f"The job asks for Python {requests[-1]}, which uv can neither find nor download from GitHub, "
            f"so it gets the node's {platform.python_version()}."
        )
        verdict.parent.mkdir(exist_ok=True)
        verdict.write_text(requests[0])
    return python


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


def remove_earlier_environment() -> None:
    """Delete the environment that an earlier start of the job has made from another Python, which may be gone."""
    with suppress(OSError):
        if "\nuv = " in Path(JOB_ENVIRONMENT, "pyvenv.cfg").read_text():
            shutil.rmtree(JOB_ENVIRONMENT)


def install_on(
    interpreter: Path,
    project: Project | None,
    files: Sequence[Path],
    packages: Sequence[str],
    missing_modules: Callable[[list[str]], set[str]],
) -> Path | None:
    """Make the job's environment from an interpreter, and return its Python, or None if uv fails.

    `files` have requirements, and `missing_modules` returns the imports that the given folders of packages lack.
    """
    environment = Path(JOB_ENVIRONMENT)
    python = environment / "bin" / "python"
    version = subprocess.run([interpreter, "-V"], capture_output=True, text=True).stdout.strip()
    say(
        f"The job gets {version}, and so none of the node's packages. "
        f"`--env UV_PYTHON=3.{sys.version_info.minor}` would keep the node's Python."
    )

    def uv(*arguments: str | Path, folder: Path = Path(), is_quiet: bool = False) -> None:
        variables = {"UV_PROJECT_ENVIRONMENT": JOB_ENVIRONMENT, "UV_LINK_MODE": "copy"}  # The cache is another mount.
        target = interpreter if arguments[0] == "venv" else python
        run_uv(target, *arguments, folder=folder, is_quiet=is_quiet, **variables)

    try:
        shutil.rmtree(environment, ignore_errors=True)
        uv("venv", "--quiet", "--no-project", environment)
        arguments = [f"--requirements={file}" for file in files]
        if project is not None and project.get("project"):
            if arguments and (project.workspace().folder / "uv.lock").is_file():  # The lock comes later, and wins.
                uv("pip", "install", *arguments)
                arguments = []
            uv("sync", "--inexact", folder=project.folder)
        elif project is not None:
            packages = [f"{project.folder}/", *packages]
        for line in packages:
            local = local_project(line)
            arguments.append(f"--editable={local[0]}[{','.join(local[1])}]".removesuffix("[]") if local else line)
        if arguments:
            uv("pip", "install", *arguments)
        folders = [str(path) for path in environment.glob("lib/*/site-packages")]
        if names := sorted(_PACKAGES[module] for module in missing_modules(folders) & _PACKAGES.keys()):
            uv("pip", "install", *names)
    except UvFailed:
        say(f"uv could not install the packages for {version}, so the job gets the node's {platform.python_version()}.")
        shutil.rmtree(environment, ignore_errors=True)
        return None
    with suppress(UvFailed):  # Only a script that installs packages by itself needs pip.
        uv("pip", "install", "pip", is_quiet=True)
    return python
