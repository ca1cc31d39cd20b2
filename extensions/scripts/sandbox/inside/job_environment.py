"""Sets up the environment that a job starts in, and records it.

A snapshot of the same requirements decides everything (`replay.py`). Otherwise the job gets layers on the node's
packages (`plan.py`), or else an environment from plain uv (`plain.py`). If neither works, it does not start.

Most modules are imported only when they are needed, so that a job without requirements starts at once.
"""

from __future__ import annotations

import os
import shlex
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from . import JOB_ENVIRONMENT
from .declaration import Declaration, read_declaration
from .environment import (
    ProjectFailed,
    SetupFailed,
    create_environment,
    say,
    skips_project,
    write_launchers,
    write_uv_wrapper,
)
from .imports import missing_modules, needs_pkg_resources
from .record import WITH_NEAREST_FILE, WITHOUT_LAYERS, Snapshot, find_snapshot, first_snapshot, keep_earlier_record
from .recording import record_layers, record_plain

if TYPE_CHECKING:
    from .project import Project


@dataclass(frozen=True, slots=True, kw_only=True)
class Needs:
    """What a job declares, and what its node and its order add."""

    command: list[str]
    start_folder: Path
    scripts: list[Path]  # whose imports count
    metadata: str | None
    file: Path | None
    packages: list[str]
    project: Project | None
    may_leave_python: bool  # A notebook's runner needs the node's, and `uv run` chooses for itself.
    node_folders: list[str]
    variables: dict[str, str]  # the order's, which are no secrets
    earlier_record: str
    has_gpu: bool

    def missing_modules(self, layers: Sequence[str]) -> set[str]:
        return missing_modules(self.scripts, layers, self.command, self.start_folder)

    @property
    def nearest_file(self) -> Path | None:
        files = (folder / "requirements.txt" for script in self.scripts for folder in script.parents)
        return next(filter(Path.is_file, files), None)


def set_up(needs: Needs) -> Path:
    """Return the Python of the job's environment. Raises SetupFailed."""
    keep_earlier_record(needs.earlier_record)
    files = list(filter(None, dict.fromkeys([needs.file, needs.nearest_file])))
    declaration = read_declaration(needs.variables, needs.metadata, files, needs.packages, needs.project)
    recorded = first_snapshot() or find_snapshot(declaration.digest)
    if recorded and len(files) > bool(needs.file) and WITH_NEAREST_FILE not in recorded.lines:
        followed = read_declaration({}, needs.metadata, files[:-1], needs.packages, needs.project)
    else:
        followed = declaration  # A replay asks only the indexes of the files that the earlier run has followed.
    state: dict[str, object] = {
        "file": needs.file and str(needs.file),
        "packages": needs.packages,
        "node_folders": needs.node_folders,
        "variables": needs.variables,
        "has_gpu": needs.has_gpu,
        "folder": os.getcwd(),
    }
    layers = list[str]()
    notes = list[str]()
    python = _replay_plain(needs, followed, recorded) if recorded else _plain_if_needed(needs)
    if python is None:
        try:
            layers, notes = _with_imports(needs, recorded, _layers(needs, followed, recorded, state))
        except ProjectFailed as error:
            python = _plain_instead(needs, error)
    if python is None:
        python = create_environment(Path(JOB_ENVIRONMENT), layers)
        record_layers(declaration, recorded, layers, needs.node_folders, needs.command, notes)
    else:
        record_plain(declaration, recorded, python)
    write_uv_wrapper(python, state | {"layers": layers})
    write_launchers(python, layers)
    if needs.has_gpu and layers != needs.node_folders:
        from .pytorch import check_gpu

        check_gpu(python, needs.node_folders)
    return python


def _replay_plain(needs: Needs, declaration: Declaration, recorded: Snapshot) -> Path | None:
    """Return the Python of an environment without layers, if the record demands one."""
    from .other_python import recorded_python
    from .plain import add_imports, empty_environment, remove_earlier_environment
    from .recorded_sources import project_sources, script_sources
    from .replay import replay_plain
    from .uv import UvFailed

    remove_earlier_environment()
    if (interpreter := recorded_python(recorded.python, is_plain=WITHOUT_LAYERS in recorded.lines)) is None:
        return None
    python = empty_environment(interpreter)
    if needs.metadata is None:
        sources = project_sources(declaration, needs.project)
    else:
        sources = script_sources(declaration, needs.start_folder / needs.command[0], needs.metadata)
    replay_plain(recorded, sources, python, needs.node_folders)
    try:
        add_imports(python, needs.missing_modules, needs.node_folders)
    except UvFailed as error:
        raise _without_imports(error.reason) from None
    return python


def _plain_if_needed(needs: Needs) -> Path | None:
    """Return the Python of an environment without layers, if the Python or a setting demands one."""
    if not (needs.metadata is not None or needs.project or "UV_PYTHON" in os.environ):
        return None
    from .other_python import find_python, python_requests, say_fallback
    from .plain import inexpressible_setting, remove_earlier_environment
    from .uv import UvFailed

    remove_earlier_environment()
    requests = python_requests(needs.project, needs.metadata) if needs.may_leave_python else []
    if interpreter := find_python(requests):
        say(
            f"The job gets Python {requests[0]}, and so none of the node's packages. "
            f"`--env UV_PYTHON=3.{sys.version_info.minor}` would keep the node's Python."
        )
        try:
            return _install_plain(needs, interpreter)
        except UvFailed:
            say_fallback("uv could not install the packages for it")
            remove_earlier_environment()
    if setting := inexpressible_setting(needs.project, needs.metadata):
        say(f"uv installs all packages itself, without the node's, because of the setting {setting}.")
        try:
            return _install_plain(needs, Path(sys.executable))
        except UvFailed as error:
            raise _without_dependencies(error.reason, needs) from None
    return None


def _plain_instead(needs: Needs, error: ProjectFailed) -> Path:
    from .uv import UvFailed

    if needs.project is None or not needs.project.is_for_uv:
        raise _without_dependencies(str(error), needs) from None
    say("The project cannot be installed on top of the node's packages, so plain uv tries it without them.")
    try:
        return _install_plain(needs, Path(sys.executable))
    except UvFailed as failure:
        raise _without_dependencies(failure.reason, needs) from None


def _install_plain(needs: Needs, interpreter: Path) -> Path:
    from .plain import empty_environment, install_plain

    python = empty_environment(interpreter)
    script = None if needs.metadata is None else needs.start_folder / needs.command[0]
    install_plain(python, needs.project, script, needs.file, needs.packages, needs.missing_modules, needs.node_folders)
    return python


def _without_dependencies(reason: str, needs: Needs) -> SetupFailed:
    if needs.project is None:
        return SetupFailed(f"the script's dependencies cannot be installed ({reason}); mend its `# /// script` block")
    problem = f"the project's dependencies cannot be installed ({reason})"
    return SetupFailed(f"{problem}, but the script can start without them; add --env UV_NO_SYNC=1")


def _without_imports(reason: str) -> SetupFailed:
    problem = f"the packages that the script imports cannot be installed ({reason})"
    return SetupFailed(f"{problem}, but it can start without them; add --env UV_NO_SYNC=1")


def _layers(needs: Needs, declaration: Declaration, recorded: Snapshot | None, state: dict[str, object]) -> list[str]:
    """Return the job's layers. `state` tells the command `uv` which requirements they follow."""
    node_folders = layers = needs.node_folders
    if recorded is not None:
        from .recorded_sources import project_sources
        from .replay import replay_layers

        layers = replay_layers(recorded, project_sources(declaration, needs.project), node_folders)
    elif needs.metadata is not None or needs.file or needs.packages or needs.project:
        try:
            layers = _declared_layers(needs, state)
        except ProjectFailed:
            raise
        except SetupFailed as error:
            if needs.file is None:
                raise SetupFailed(f"{error}; correct that package in --with or in the script's metadata") from None
            option = shlex.quote(f"/{needs.file}")
            raise SetupFailed(f"{error}; correct that package, or skip {needs.file}; add --exclude {option}") from None
    return layers


def _with_imports(needs: Needs, recorded: Snapshot | None, layers: list[str]) -> tuple[list[str], list[str]]:
    """Return the layers with those for imports that are still missing, and notes for the record."""
    node_folders = needs.node_folders
    notes = [WITH_NEAREST_FILE] if recorded and WITH_NEAREST_FILE in recorded.lines else []
    modules = needs.missing_modules(layers)
    if layers != node_folders and not skips_project():
        from .conflicts import modules_lost_to_numpy_1

        modules |= modules_lost_to_numpy_1(layers, node_folders)
        modules |= {"pkg_resources"} if needs_pkg_resources(layers, node_folders) else set()
    if not modules:
        return layers, notes
    from .plan import add_undeclared

    file = None
    if not notes and needs.nearest_file not in (None, needs.file) and modules - {"pkg_resources", "tensorboard"}:
        file, notes = needs.nearest_file, [WITH_NEAREST_FILE]
    try:
        return add_undeclared(modules, file, layers, node_folders), notes
    except SetupFailed as error:
        raise _without_imports(str(error)) from None


def _declared_layers(needs: Needs, state: dict[str, object]) -> list[str]:
    from .plan import imports_instead_of, install_layers
    from .project import default_selection
    from .requirements import UnbuildableFile, read_requirements

    requirements = read_requirements(needs.metadata, needs.file, needs.packages)
    try:
        return install_layers(requirements, needs.project, default_selection(), needs.node_folders)
    except UnbuildableFile:  # Many such files are a `pip freeze` of years ago, which their README does not use.
        if needs.file is None or not needs.scripts:
            raise
    requirements = imports_instead_of(needs.file, needs.missing_modules(needs.node_folders), needs.packages)
    state |= {"file": None, "packages": requirements.packages}
    return install_layers(requirements, needs.project, default_selection(), needs.node_folders)
