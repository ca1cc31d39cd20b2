"""Installs and records what one `uv run` or `uv sync` of a job asks for (`uv_command.py`)."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from contextlib import chdir
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

from .declaration import Declaration, read_declaration
from .environment import ProjectFailed, say, visible_folders
from .logins import without_secrets
from .other_python import find_python, python_requests, recorded_python
from .plain import empty_environment, inexpressible_setting, install_plain
from .plan import install_layers
from .project import Project, Selection
from .record import WITHOUT_LAYERS, Snapshot, find_snapshot
from .recorded_sources import project_sources, script_sources
from .recording import record_layers, record_plain
from .replay import replay_layers, replay_plain
from .requirements import read_requirements
from .uv_options import as_variables


@dataclass(frozen=True, slots=True, kw_only=True)
class UvRequest:
    """The job's own requirements with a project or `--with`, or a script with inline metadata."""

    project: Project | None = None
    file: Path | None = None
    script: Path | None = None
    metadata: str | None = None
    packages: list[str]
    selection: Selection = field(default_factory=Selection)
    python: str  # as `--python` has it
    flags: Sequence[str] = ()  # for plain `uv sync`
    # Only plain uv follows these two.
    with_files: Sequence[Path] = ()
    plain_options: Sequence[str] = ()

    def declaration(self, state: dict[str, Any]) -> Declaration:
        options = [asdict(self.selection), self.python, *(without_secrets(word, ()) for word in self.plain_options)]
        files = [*filter(None, [self.file]), *self.with_files]
        with chdir(state["folder"]):  # The paths of the job's requirements start there.
            return read_declaration(state["variables"], self.metadata, files, self.packages, self.project, options)


def install_request(
    request: UvRequest, declaration: Declaration, state: dict[str, Any], plain_folder: Path
) -> list[str]:
    """Return a request's layers, or none after filling an environment without layers in `plain_folder`."""
    node_folders = state["node_folders"]
    project = request.project
    with chdir(state["folder"]), as_variables(request.plain_options):
        recorded = find_snapshot(declaration.digest)
        interpreter = _plain_interpreter(request, recorded, has_layers=bool(state["layers"]))
        if interpreter is None:
            try:
                if recorded:
                    layers = replay_layers(recorded, project_sources(declaration, project), node_folders)
                else:
                    requirements = read_requirements(request.metadata, request.file, request.packages)
                    layers = install_layers(requirements, project, request.selection, node_folders)
                record_layers(declaration, recorded, layers, node_folders, sys.argv[2:])
                return layers
            except ProjectFailed as error:
                say(f"uv goes on without the node's packages, because {error}.")
                interpreter = Path(sys.executable)
        python = plain_folder / "bin" / "python"
        if python.resolve() != interpreter.resolve() or len(visible_folders(python)) > 1:
            empty_environment(interpreter, plain_folder)
        if recorded and request.script and request.metadata is not None:
            replay_plain(recorded, script_sources(declaration, request.script, request.metadata), python, node_folders)
        elif recorded:
            replay_plain(recorded, project_sources(declaration, project), python, node_folders)
        else:
            packages = [*request.packages, *(f"--requirements={file}" for file in request.with_files)]
            selection = [*request.selection.options(), *request.flags]
            options = request.plain_options
            install_plain(
                python, project, request.script, None, packages, lambda _: set(), node_folders, selection, options
            )
        record_plain(declaration, recorded, python)
    return []


def _plain_interpreter(request: UvRequest, recorded: Snapshot | None, *, has_layers: bool) -> Path | None:
    """Return the interpreter for an environment without layers, if a request needs one."""
    if recorded:
        return recorded_python(recorded.python, is_plain=WITHOUT_LAYERS in recorded.lines or not has_layers)
    if interpreter := find_python(python_requests(request.project, request.metadata, request.python)):
        return interpreter
    is_plain = request.plain_options or request.with_files or inexpressible_setting(request.project, request.metadata)
    return Path(sys.executable) if is_plain or not has_layers else None
