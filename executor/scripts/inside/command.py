"""Finds a job's requirements, has its environment set up, and builds the command line that runs it."""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from pathlib import Path

from . import JOB_ENVIRONMENT
from .environment import SetupFailed, create_environment, write_launchers

_METADATA_START = "# /// script"


def prepare_command(runs: str, command: list[str], packages: list[str], node_folders: list[str]) -> list[str]:
    """Set up the job's environment, and return the command line that runs the job in it."""
    script = Path(command[0])
    if runs != "command" and not script.is_file():
        raise SetupFailed(f"{command[0]!r:.80} is not among the uploaded files; check that it is not ignored")
    metadata = _inline_metadata(script) if runs == "script" else None
    folders = [Path()] if runs == "command" else [script.parent, Path()]
    file = next((path for folder in folders if (path := folder / "requirements.txt").is_file()), None)
    if runs == "notebook":
        missing_names = [name for name in ("nbclient", "ipykernel") if not _is_installed(name, node_folders)]
        packages = [*packages, *(("nbclient", "ipykernel") if missing_names or packages or file else ())]
    layers = node_folders
    if metadata is not None or file or packages:
        sys.path += node_folders  # for `packaging`
        from .requirements import install_requirements

        layers = install_requirements(metadata, file, packages, node_folders)
    python = create_environment(Path(JOB_ENVIRONMENT), layers)
    write_launchers(python, layers)
    if runs == "notebook":
        return [str(python), "-P", str(Path(__file__).with_name("notebook.py")), *command]
    return command if runs == "command" else [str(python), "--", *command]


def _is_installed(name: str, folders: Sequence[str]) -> bool:
    return any(os.path.isdir(f"{folder}/{name}") for folder in folders)


def _inline_metadata(script: Path) -> str | None:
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
