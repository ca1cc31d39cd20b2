"""Finds a job's requirements, has its environment set up, and builds the command line that runs it."""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from . import JOB_FOLDER
from .environment import (
    NOTEBOOK_PACKAGES,
    SetupFailed,
    skips_project,
    write_poetry_stand_in,
    write_stty_wrapper,
)
from .imports import entry_scripts
from .job_environment import Needs, set_up
from .lookup import lookup_folders, project_folders, script_path

_METADATA_START = "# /// script"
_PROJECT_FILES = ("pyproject.toml", "setup.py")


def prepare_command(request: dict[str, Any]) -> list[str]:
    """Set up the job's environment, and return the command line that runs the job in it, in its start folder."""
    runs = request["runs"]
    command = request["command"]
    packages = request["packages"]
    node_folders = request["package_folders"]
    start = request["start"]
    if runs == "command" and not start:
        start, command = _split_start_folder(command)
    start_folder = Path(start)
    if not start_folder.is_dir():
        raise SetupFailed(f"the folder {start!r:.80}, in which the job starts, is not among the uploaded files")
    script = script_path(runs, command, start) or Path(command[0])
    if runs != "command" and not script.is_file():
        raise SetupFailed(f"{command[0]!r:.80} is not among the uploaded files; check that it is not ignored")
    metadata = inline_metadata(script) if runs == "script" else None
    folders = lookup_folders(runs, command, start)
    file = next((path for folder in folders if (path := folder / "requirements.txt").is_file()), None)
    os.environ["PWD"] = os.getcwd()
    # uv's own commands choose the project and its extras themselves.
    has_no_project = metadata is not None or skips_project() or _is_uv_command(runs, command)
    project_folder = None if has_no_project else next(filter(_is_project, project_folders(runs, command, start)), None)
    if runs == "notebook":
        missing_names = [name for name in NOTEBOOK_PACKAGES if not _is_installed(name, node_folders)]
        packages = [*packages, *(NOTEBOOK_PACKAGES if missing_names or packages or file or project_folder else ())]
    sys.path += node_folders  # for `packaging`
    scripts = entry_scripts(runs, command, start_folder) if metadata is None and not skips_project() else []
    project = None
    if project_folder:
        from .project import find_project

        project = find_project(project_folder)
    needs = Needs(
        command=command,
        start_folder=start_folder,
        scripts=scripts,
        metadata=metadata,
        file=file,
        packages=packages,
        project=project,
        may_leave_python=runs != "notebook" and not _is_uv_command(runs, command),
        node_folders=node_folders,
        variables=request["order_variables"],
        earlier_record=request["environment"],
        has_gpu=request["has_gpu"],
    )
    python = set_up(needs)
    return _command_line(python, runs, command, start_folder, has_project=project_folder is not None)


def _command_line(python: Path, runs: str, command: list[str], start_folder: Path, *, has_project: bool) -> list[str]:
    """Complete the job's environment, change to its start folder, and return what runs it."""
    write_stty_wrapper(python)
    if has_project:
        write_poetry_stand_in(python)
    os.chdir(start_folder)
    os.environ["PWD"] = os.getcwd()
    if runs == "notebook":
        return [str(python), "-P", str(Path(__file__).with_name("notebook.py")), *command]
    return command if runs == "command" else [str(python), "--", *command]


def _split_start_folder(command: list[str]) -> tuple[str, list[str]]:
    """Return the folder and the command of `env --chdir=FOLDER COMMAND`, which an order of release 0.8.0 may have."""
    match command:
        case ["env", option, program, *arguments] if option.startswith("--chdir="):
            folder = Path(option.removeprefix("--chdir=")).resolve()
            is_program = not program.startswith("-") and "=" not in program
            if is_program and folder.is_dir() and folder.is_relative_to(JOB_FOLDER):
                return str(folder.relative_to(JOB_FOLDER)), [program, *arguments]
    return "", command


def _is_project(folder: Path) -> bool:
    return any(os.path.isfile(folder / name) for name in _PROJECT_FILES)


def _is_uv_command(runs: str, command: list[str]) -> bool:
    return runs == "command" and command[0] == "uv" and command[1:2] in (["run"], ["sync"])


def _is_installed(name: str, folders: Sequence[str]) -> bool:
    return any(os.path.isdir(f"{folder}/{name}") for folder in folders)


def inline_metadata(script: Path) -> str | None:
    """Return the TOML text of a script's metadata block (PEP 723), if it has one."""
    lines = [line.rstrip() for line in script.read_text(encoding="utf-8-sig", errors="replace").split("\n")]
    if _METADATA_START not in lines:
        return None
    block = list[str]()
    for line in lines[lines.index(_METADATA_START) + 1 :]:
        if line != "#" and not line.startswith("# "):
            break
        block.append(line[2:])
    if "///" not in block:
        raise SetupFailed(f"the `{_METADATA_START}` block of {script} does not end; close it with a line `# ///`")
    return "\n".join(block[: block.index("///")])
