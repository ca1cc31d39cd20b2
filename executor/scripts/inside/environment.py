"""Gives a script its Python environment, in up to three layers. A package in a higher layer hides the one below.

1. The job's own virtual environment, which is empty at first and takes what the script installs itself.
2. The packages that its requirements add or replace (`requirements.py`), which later jobs of its home reuse.
3. The node's packages, read-only.

pip sees all layers, and so installs only what is missing. uv would see the first alone, and download PyTorch again.
"""

from __future__ import annotations

import os
import re
import sysconfig
import venv
from collections.abc import Sequence
from pathlib import Path

_ENTRY_POINT = re.compile(r"^([\w.+-]+) *= *([\w.]+) *: *([\w.]+)", re.MULTILINE)


class SetupFailed(Exception):
    """The script cannot be started. The message says why, and what to do."""


def say(line: str) -> None:
    print(f"cyxnode: {line}", flush=True)


def site_packages(environment: Path) -> Path:
    return Path(sysconfig.get_path("purelib", "venv", {"base": str(environment)}))


def create_environment(environment: Path, layers: Sequence[str]) -> Path:
    """Create or update a virtual environment on top of these folders of packages, and return its interpreter."""
    venv.EnvBuilder(symlinks=True).create(environment)
    # The call reads a layer's own .pth files. By the plain path, pip knows to remove the layer from an isolated build.
    lines = [f"{folder}\nimport site; site.addsitedir({folder!a})\n" for folder in layers]
    (site_packages(environment) / "zz-layers.pth").write_text("".join(lines))  # The last, so that others come first.
    return environment / "bin" / "python"


def write_launchers(python: Path, layers: Sequence[str]) -> None:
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
