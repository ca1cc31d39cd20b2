"""Lets plain uv build a job's whole environment, as in the author's shell, without the node's packages.

That is for another Python (`other_python.py`), for settings of uv that layers cannot express, and for a project that
the layers have failed to install. It costs a copy of PyTorch in the job's own folder.
"""

from __future__ import annotations

import shutil
import tomllib
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from . import JOB_ENVIRONMENT
from .environment import visible_folders
from .imports import WELL_KNOWN_PACKAGES
from .packages import installed_packages
from .project import Project
from .pytorch import TORCH_FAMILY, suitable_builds, torch_build
from .requirements import local_project
from .resolver import install_torch
from .uv import UvFailed, run_uv
from .uv_options import taken_by

_PACKAGES = WELL_KNOWN_PACKAGES | {"torch": "torch", "numpy": "numpy"}  # Other jobs get these two from the node.
# Layers keep each version of the node that fits a range, and read `[tool.uv.sources]` themselves.
_INEXPRESSIBLE = ("resolution", "exclude-newer", "exclude-newer-package", "no-sources", "no-sources-package")


def inexpressible_setting(project: Project | None, metadata: str | None) -> str:
    """Return the name of a setting that only plain uv follows, or "". A lock has the outcome of such settings."""
    if metadata is not None:
        return "[tool.uv]" if tomllib.loads(metadata).get("tool", {}).get("uv") else ""
    if project is None or ((root := project.workspace()).folder / "uv.lock").is_file():
        return ""
    return next((key for key in _INEXPRESSIBLE if root.uv_settings.get(key) not in (None, False, "highest")), "")


def empty_environment(interpreter: Path, environment: Path = Path(JOB_ENVIRONMENT)) -> Path:
    """Make an environment anew, and return its Python. Raises UvFailed."""
    shutil.rmtree(environment, ignore_errors=True)
    run_uv(interpreter, "venv", "--quiet", "--no-project", "--no-config", environment, folder=Path())
    return environment / "bin" / "python"


def remove_earlier_environment() -> None:
    """Delete an environment that plain uv has made, since its Python may be gone, or layers take its place."""
    with suppress(OSError):
        if "\nuv = " in Path(JOB_ENVIRONMENT, "pyvenv.cfg").read_text():
            shutil.rmtree(JOB_ENVIRONMENT)


def install_plain(
    python: Path,
    project: Project | None,
    script: Path | None,
    file: Path | None,
    packages: Sequence[str],
    missing_modules: Callable[[list[str]], set[str]],
    node_folders: list[str],
    sync_options: Sequence[str] = (),
    run_options: Sequence[str] = (),
) -> None:
    """Fill an environment. Raises UvFailed.

    `script` has inline metadata, and `missing_modules` returns the imports that the given folders of packages lack.
    Each command of uv gets those of `uv run`'s options that it has too.
    """

    def uv(*arguments: str | Path, folder: Path = Path(), is_quiet: bool = False) -> None:
        variables = dict.fromkeys(("UV_PROJECT_ENVIRONMENT", "VIRTUAL_ENV"), str(python.parents[1]))
        options = taken_by(["sync"] if arguments[0] == "sync" else ["pip", "install"], run_options)
        run_uv(python, *arguments, *options, folder=folder, is_quiet=is_quiet, **variables)

    arguments = [f"--requirements={file}"] if file else []
    if script is not None:
        uv("sync", "--active", f"--script={script}")
    elif project is not None and project.is_for_uv:
        if arguments and (project.workspace().folder / "uv.lock").is_file():  # The lock comes later, and wins.
            uv("pip", "install", *arguments)
            arguments = []
        with _unchanged(project.workspace().folder / "uv.lock"):
            uv("sync", "--inexact", *sync_options, folder=project.folder)
    elif project is not None:
        packages = [f"{project.folder}/", *packages]
    for line in packages:
        local = local_project(line)
        arguments.append(f"--editable={local[0]}[{','.join(local[1])}]".removesuffix("[]") if local else line)
    if arguments:
        uv("pip", "install", *arguments)
    add_imports(python, missing_modules, node_folders)
    with suppress(UvFailed):  # Only a script that installs packages by itself needs pip.
        uv("pip", "install", "pip", is_quiet=True)


def add_imports(python: Path, missing_modules: Callable[[list[str]], set[str]], node_folders: list[str]) -> None:
    """Add the well-known packages that the script imports, with a PyTorch that the node runs. Raises UvFailed."""
    folders = visible_folders(python)
    if names := sorted(_PACKAGES[module] for module in missing_modules(folders) & _PACKAGES.keys()):
        run_uv(python, "pip", "install", *names, folder=Path())
    builds = suitable_builds(node_folders)
    if builds[:1] != ["cpu"] and torch_build(folders) not in ("", *builds):  # `uv sync` cannot choose a build.
        family = [each for name, each in installed_packages(folders).items() if name in TORCH_FAMILY]
        install_torch(python, [f"{each.name}=={each.version.partition('+')[0]}" for each in family], node_folders)


@contextmanager
def _unchanged(lock: Path) -> Iterator[None]:
    """Undo what uv writes into a lock, which would look like a change of the requirements. The record has it."""
    content = lock.read_bytes() if lock.is_file() else None
    try:
        yield
    finally:
        if content is None:
            lock.unlink(missing_ok=True)
        elif lock.read_bytes() != content:
            lock.write_bytes(content)
