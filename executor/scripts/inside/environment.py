"""Gives a script its Python environment, in up to three layers. A package in a higher layer hides the one below.

1. The job's own virtual environment, which is empty at first and takes what the script installs itself.
2. The packages that its requirements add or replace (`requirements.py`), which later jobs of its home reuse.
3. The node's packages, read-only.

pip sees all layers, and so installs only what is missing. uv would see the first alone, and download PyTorch again.
"""

from __future__ import annotations

import os
import re
import sys
import sysconfig
import venv
from collections.abc import Sequence
from pathlib import Path

from . import JOB_ENVIRONMENT

_METADATA_START = "# /// script"
_ENTRY_POINT = re.compile(r"^([\w.+-]+) *= *([\w.]+) *: *([\w.]+)", re.MULTILINE)


class SetupFailed(Exception):
    """The script cannot be started. The message says why, and what to do."""


def say(line: str) -> None:
    print(f"cyxnode: {line}", flush=True)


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
    _write_launchers(python, layers)
    if runs == "notebook":
        return [str(python), "-P", str(Path(__file__).with_name("notebook.py")), *command]
    return command if runs == "command" else [str(python), "--", *command]


def site_packages(environment: Path) -> Path:
    return Path(sysconfig.get_path("purelib", "venv", {"base": str(environment)}))


def create_environment(environment: Path, layers: Sequence[str]) -> Path:
    """Create or update a virtual environment on top of these folders of packages, and return its interpreter."""
    venv.EnvBuilder(symlinks=True).create(environment)
    lines = [f"import site; site.addsitedir({ascii(folder)})\n" for folder in layers]
    (site_packages(environment) / "zz-layers.pth").write_text("".join(lines))  # The last, so that others come first.
    return environment / "bin" / "python"


def _is_installed(name: str, folders: Sequence[str]) -> bool:
    return any(os.path.isdir(f"{folder}/{name}") for folder in folders)


def _inline_metadata(script: Path) -> str | None:
    """Return the TOML text of a script's metadata block (PEP 723), if it has one."""
    lines = script.read_text(encoding="utf-8-sig", errors="replace").split("\n")
    if _METADATA_START not in lines:
        return None
    block = list[str]()
    for line in lines[lines.index(_METADATA_START) + 1 :]:
        if line != "#" and not line.startswith("# "):
            break
        block.append(line[2:].rstrip())
    if "///" not in block:
        raise SetupFailed(f"the `{_METADATA_START}` block of {script} does not end; close it with a line `# ///`")
    return "\n".join(block[: block.index("///")])


def _write_launchers(python: Path, layers: Sequence[str]) -> None:
    """Provide the commands of the lower layers, such as pip and torchrun, so that they run in the job's environment."""
    for layer in layers:
        for path in Path(layer).glob("*-info/entry_points.txt"):
            section = path.read_text(errors="replace").partition("[console_scripts]")[2].partition("\n[")[0]
            for name, module, function in _ENTRY_POINT.findall(section):
                launcher = python.with_name(name)
                if not os.path.lexists(launcher):
                    lines = [f"#!{python}", "import sys", f"from {module} import {function.partition('.')[0]}"]
                    launcher.write_text("\n".join([*lines, f"if __name__ == '__main__': sys.exit({function}())\n"]))
                    launcher.chmod(0o755)
        programs = Path(layer).parent.parent.parent / "bin"  # Binaries have no entry point.
        if (programs.parent / "pyvenv.cfg").exists():
            for program in programs.iterdir():
                if not os.path.lexists(python.with_name(program.name)):
                    python.with_name(program.name).symlink_to(program)
