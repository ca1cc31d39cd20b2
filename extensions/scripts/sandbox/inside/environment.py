"""Gives a script its Python environment, in layers. A package in a higher layer hides the one below.

1. The job's own virtual environment, which is empty at first and takes what the script installs itself.
2. The project's own code (`editable.py`).
3. The project's dependencies (`dependencies.py`).
4. The packages that the script's requirements add or replace (`requirements.py`).
5. The node's packages, read-only, without those that do not fit the layers above (`conflicts.py`).

Later jobs of the buyer's home reuse layers 2 to 4, each until its own inputs change. pip sees all layers, and so
installs only what is missing. uv must be shown the lower ones (`uv.py`).

A layer is not reused if a requirement names a local file, a variable or a Git branch, or if the index has failed while
it was installed.

The lower layers lie outside `sys.prefix`. `site.getsitepackages()` lists them all, but `sysconfig` names only the
first.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import sys
import sysconfig
import venv
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from . import CACHE, HOME, TERMINAL_SIZE

NOTEBOOK_PACKAGES = ("nbclient", "ipykernel")
UV_STATE = "uv-state.json"  # in the job's environment: what the wrapper of uv must know of it
PATH_FILE = "projects.pth"  # of a layer that only puts folders on Python's path
_NUMPY_ALIASES = "_cyxnode_numpy_aliases"  # the name of `numpy_aliases.py` in an environment
_FIRST_LINE_MAX_BYTES = 256
_ENTRY_POINT = re.compile(r"^([\w.+-]+) *= *([\w.]+) *: *([\w.]+)", re.MULTILINE)
_POETRY = """#!/bin/sh
case "$*" in
  "run "*) shift; [ "$1" = -- ] && shift; exec "$@" ;;
  install | "install --no-root") exit 0 ;;
esac
echo "cyxnode: the project is installed, and only 'poetry run' is provided; for more, add --with poetry" >&2
exit 127
"""
_STTY = """#!/bin/sh
[ /proc/self/fd/0 -ef /dev/null ] && exec < /dev/tty
exec {program} "$@"
"""
_TERMINAL_SIZE_OF_INPUT = (
    "import os; os.get_terminal_size = lambda fd=1, /, *, os=os, measure=os.get_terminal_size: "
    f"measure(fd) if fd or os.isatty(0) else os.terminal_size({TERMINAL_SIZE[::-1]})\n"
)
# Libraries search these folders for compiled extensions and for CUDA, and scripts write to the first or the last one.
# Python's own calls have an argument. uv asks in isolated mode, and caches the answer for jobs with other layers.
_LAYERS_AS_SITE_PACKAGES = (
    "import site, sys; site.getsitepackages = lambda *args, own=site.getsitepackages, flags=sys.flags, **options: "
    "own(*args, **options) if args or options or flags.isolated "
    "else [*dict.fromkeys((folders := own()) + {layers!a}), folders[-1]]\n"
)


class SetupFailed(Exception):
    """The script cannot be started. The message says why, and what to do."""


class ProjectFailed(SetupFailed):
    """The layers cannot hold a project, which plain uv may still install. The message is the reason."""


class FinalFailure(SetupFailed):
    """No other way of installing may be tried, since the job would get other versions or lose its GPU."""


def say(line: str) -> None:
    print(f"cyxnode: {line}", flush=True)


def is_set(variable: str) -> bool:
    """Return whether a variable switches an option of uv on."""
    return os.environ.get(variable, "").lower() in ("1", "true", "t", "yes", "y", "on")


def skips_project() -> bool:
    return is_set("UV_NO_SYNC")


def is_installed_by_job(layer: str) -> bool:
    """Return whether a layer has packages of its own, and is neither the node's nor a folder of links to it."""
    return layer.startswith((CACHE, HOME)) and Path(layer).parent.name.startswith("python")


def visible_folders(python: Path) -> list[str]:
    """Return the folders of packages of an environment, the highest first."""
    folders = list(python.parents[1].glob("lib/*/site-packages"))
    files = filter(Path.is_file, (folder / "zz-layers.pth" for folder in folders))
    return [*map(str, folders), *(line for file in files for line in file.read_text().splitlines() if line[:1] == "/")]


def site_packages(environment: Path) -> Path:
    return Path(sysconfig.get_path("purelib", "venv", {"base": str(environment)}))


def create_environment(environment: Path, layers: Sequence[str]) -> Path:
    """Create or update a virtual environment on top of these folders of packages, and return its interpreter."""
    venv.EnvBuilder(symlinks=True).create(environment)
    lines = [_LAYERS_AS_SITE_PACKAGES.format(layers=list(layers))]
    # The call reads a layer's own .pth files. By the plain path, pip knows to remove the layer from an isolated build.
    lines += [f"{folder}\nimport site; site.addsitedir({folder!a})\n" for folder in layers]
    lines.append("import os; os.getlogin = lambda: 'job'\n")  # It fails without a login session.
    lines.append(_TERMINAL_SIZE_OF_INPUT)
    lines.append(f"import {_NUMPY_ALIASES}; {_NUMPY_ALIASES}.install()\n")
    if not (aliases := site_packages(environment) / f"{_NUMPY_ALIASES}.py").exists():
        shutil.copyfile(Path(__file__).with_name("numpy_aliases.py"), aliases)
    (site_packages(environment) / "zz-layers.pth").write_text("".join(lines))  # The last, so that others come first.
    return environment / "bin" / "python"


def write_uv_wrapper(python: Path, state: dict[str, object]) -> None:
    """Provide the command `uv` as a wrapper that knows the layers (`uv_command.py`)."""
    wrapper = python.with_name("uv")
    (python.parent.parent / UV_STATE).write_text(json.dumps(state))
    if not os.path.lexists(wrapper) and shutil.which("uv"):
        code = f"import sys; sys.path.append({str(Path(__file__).parents[1])!r})"
        code += f"; sys.path += {state['node_folders']!a}; from inside.uv_command import main; main()"
        wrapper.write_text(f'#!/bin/sh\nexec {shlex.join([sys.executable, "-I", "-S", "-B", "-c", code])} "$@"\n')
        wrapper.chmod(0o755)


def write_stty_wrapper(python: Path) -> None:
    """Provide an `stty` that asks the job's terminal, since the real one asks standard input, which is none."""
    if program := shutil.which("stty", path=os.defpath):
        python.with_name("stty").write_text(_STTY.format(program=program))
        python.with_name("stty").chmod(0o755)


def write_poetry_stand_in(python: Path) -> None:
    """Provide `poetry run`, with which a Poetry project's README starts its commands, unless the job has Poetry."""
    if not shutil.which("poetry"):
        python.with_name("poetry").write_text(_POETRY)
        python.with_name("poetry").chmod(0o755)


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
                    _provide_program(program, python)


def _provide_program(program: Path, python: Path) -> None:
    """Link to a layer's program. A Python script is copied instead, because its #! line names the layer's Python."""
    target = python.with_name(program.name)
    first_line = f"#!{program.with_name('python')}".encode()
    with suppress(OSError), program.open("rb") as file:
        if file.readline(_FIRST_LINE_MAX_BYTES).startswith(first_line):
            target.write_bytes(f"#!{python}\n".encode() + file.read())
            target.chmod(0o755)
            return
    target.symlink_to(program)
