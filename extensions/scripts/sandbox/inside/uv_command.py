"""The command `uv` of a job, which makes the real one use the job's layers instead of downloading everything again.

`uv sync` and `uv run` get their project installed as a script does (`plan.py`), with the extras and groups that their
options choose. `uv pip` sees the lower layers through stand-ins (`uv.py`), and its `--system` is the job's environment.
Everything else is left to the real uv, as is a command with an option that is not known here. A project that layers
cannot hold gets an environment without them (`plain.py`).

For a Poetry project, `poetry run` and `poetry install` work without Poetry.
"""

from __future__ import annotations

import fcntl
import json
import os
import re
import shutil
import signal
import subprocess
import sys
from contextlib import chdir
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any, NoReturn

from . import HOME, JOB_ENVIRONMENT
from .command import inline_metadata
from .declaration import read_declaration
from .environment import (
    UV_STATE,
    FinalFailure,
    ProjectFailed,
    create_environment,
    is_installed_by_job,
    is_set,
    say,
    site_packages,
    skips_project,
    visible_folders,
    write_launchers,
)
from .layers import file_digest
from .other_python import find_python, python_requests, recorded_python
from .plain import empty_environment, inexpressible_setting, install_plain
from .plan import install_layers
from .project import PROJECT_ERRORS, Project, Selection, default_selection, find_project
from .pytorch import check_gpu
from .record import find_snapshot
from .recording import record_layers, record_plain
from .replay import replay_layers, replay_plain
from .requirements import read_requirements
from .uv import UvFailed, find_uv, stand_ins

_ENVIRONMENT = Path(JOB_ENVIRONMENT)
_VALUE_OPTIONS = (
    *("--extra", "--group", "--no-group", "--package", "--project", "--directory", "--with", "-w", "--python", "-p"),
    *("--env-file", "--color", "--link-mode"),
)
_SYNC_OPTIONS = (  # Plain `uv sync` gets them.
    *("--extra", "--group", "--no-group", "--all-extras", "--all-groups", "--all-packages", "--no-dev", "--dev"),
    *("--no-default-groups", "--frozen", "--locked", "--no-editable"),
)
_RUN_OPTIONS = ("--env-file", "--no-env-file", "-m", "--module")  # They are passed on.
_FLAGS = (
    *("--all-extras", "--all-groups", "--all-packages", "--no-dev", "--dev", "--no-default-groups", "--no-sync"),
    *("--frozen", "--locked", "--active", "--exact", "--inexact", "--no-editable", "--compile-bytecode"),
    *("-q", "--quiet", "-v", "--verbose", "--no-progress", "--no-env-file", "-m", "--module", "-s", "--script"),
)


@dataclass(slots=True)
class _Command:
    """A command line of `uv run` or `uv sync`."""

    name: str = ""
    options: dict[str, list[str]] = field(default_factory=dict)  # A flag has no values.
    program: list[str] = field(default_factory=list)

    def values(self, *names: str) -> list[str]:
        return [value for name in names for value in self.options.get(name, ())]


def main() -> None:
    sys.stdout = sys.stderr  # The program's output may be read by another.
    words = sys.argv[1:]
    if "pip" in words[:2] and ("--system" in words or is_set("UV_SYSTEM_PYTHON")):  # as on Colab, which has no other
        words = [word for word in words if word != "--system"]
        os.environ |= {"VIRTUAL_ENV": JOB_ENVIRONMENT, "UV_SYSTEM_PYTHON": "0"}
    if "pip" in words[:2] and os.environ.get("VIRTUAL_ENV") == JOB_ENVIRONMENT and _read_state()["layers"]:
        with stand_ins(_ENVIRONMENT, _read_state()["layers"]):
            code = subprocess.call([find_uv(), *words])
        sys.exit(code)
    if words[:1] == ["venv"] and "UV_PYTHON" not in os.environ:
        if not subprocess.call([find_uv(), *words]):
            return
        say("uv tries again with the node's Python.")  # `.python-version` may name one that it cannot download.
        os.environ["UV_PYTHON"] = sys.executable
    start_folder = os.getcwd()
    command = _parse(words)
    if command is not None:
        try:
            python = _prepare(command)
        except UvFailed:
            sys.exit(1)
        except FinalFailure as error:
            sys.exit(f"cyxnode: {error}")
        except (*PROJECT_ERRORS, OSError) as error:
            say(f"uv goes on without the node's packages, because {error}.")
            python = None
        if python is not None and command.name == "sync":
            return
        if python is not None:
            flags = [name for name in command.options if name in _RUN_OPTIONS and name in _FLAGS]
            options = [*(f"--env-file={path}" for path in command.values("--env-file")), *flags]
            _run(python, options, command.program)
    os.chdir(start_folder)
    _execute([find_uv(), *words])


def _parse(words: list[str]) -> _Command | None:
    """Return a command line, or None if it is another command or has an unknown option."""
    command = _Command()
    remaining = iter(words)
    for word in remaining:
        name, has_value, value = word.partition("=")
        if name in _VALUE_OPTIONS:
            command.options.setdefault(name, []).append(value if has_value else next(remaining, ""))
        elif word in _FLAGS:
            command.options[word] = []
        elif word in ("run", "sync") and not command.name:
            command.name = word
        elif command.name == "run" and (word == "--" or not word.startswith("-")):
            command.program = [*([] if word == "--" else [word]), *remaining]
        else:
            return None
    return command if command.name == "sync" or command.program else None


def _prepare(command: _Command) -> Path | None:
    """Install what a command needs. Return the interpreter for it, or None if the real uv should take over."""
    os.chdir(Path(*command.values("--directory")[-1:]))
    packages = [
        part for text in command.values("--with", "-w") for part in re.split(r",(?=\s*[A-Za-z])(?![^\[]*\])", text)
    ]
    script = Path(*command.program[:1])
    if script.suffix == ".py" and script.is_file() and (metadata := inline_metadata(script)) is not None:
        if interpreter := _plain_interpreter(command, None, metadata):
            return _prepare_plain(interpreter, command, packages, None, script.absolute())
        return _prepare_script(metadata, packages)
    if command.options.keys() & {"-s", "--script"}:
        return None
    project = find_project(Path(*command.values("--project")[-1:]))
    if project is None or "UV_PROJECT_ENVIRONMENT" in os.environ:
        return None
    for name in command.values("--package"):
        project = next((member for member in project.workspace().members() if member.name == name), None)
        if project is None:
            return None
    interpreter = _plain_interpreter(command, project)
    with (_ENVIRONMENT / "sync.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if interpreter:
            return _prepare_plain(interpreter, command, packages, project, None)
        state = _read_state()
        is_synced = "--no-sync" in command.options and "selection" in state
        if not is_synced and not (command.name == "run" and skips_project()):
            try:
                _sync(command, project, packages, state)
            except ProjectFailed as error:
                say(f"uv goes on without the node's packages, because {error}.")
                return _prepare_plain(Path(sys.executable), command, packages, project, None)
        return _project_environment(project, state["layers"], is_required=command.name == "sync") / "bin" / "python"


def _sync(command: _Command, project: Project, packages: list[str], state: dict[str, Any]) -> None:
    """Give the job's environment the layers of a project. As in uv, `run` keeps the extras of an earlier `sync`."""
    keeps_selection = command.name == "run" and state.get("project") == str(project.folder)
    selection = Selection(**state["selection"]) if keeps_selection else Selection()
    selection.extras = sorted({*selection.extras, *command.values("--extra")})
    selection.groups = sorted({*selection.groups, *command.values("--group")})
    selection.no_groups = [*command.values("--no-group"), *(["dev"] if "--no-dev" in command.options else [])]
    defaults = default_selection()
    requested_groups = [*command.values("--group"), *(["dev"] if "--dev" in command.options else [])]
    selection.no_groups += [group for group in defaults.no_groups if group not in requested_groups]
    selection.all_extras |= "--all-extras" in command.options
    selection.all_groups |= "--all-groups" in command.options
    selection.all_packages |= "--all-packages" in command.options
    selection.default_groups = defaults.default_groups and "--no-default-groups" not in command.options
    files = [project.folder / "pyproject.toml", project.workspace().folder / "uv.lock"]
    request = [str(project.folder), asdict(selection), packages, *map(file_digest, files)]
    if request == state.get("request"):
        return
    with chdir(state["folder"]):  # The paths of the job's requirements start there.
        layers = _layers(
            None, state["file"] and Path(state["file"]), [*state["packages"], *packages], project, selection
        )
    if layers != state["layers"]:
        write_launchers(create_environment(_ENVIRONMENT, layers), layers)
        _check_gpu(_ENVIRONMENT / "bin" / "python", layers)
    state |= {"project": str(project.folder), "selection": asdict(selection), "layers": layers, "request": request}
    (_ENVIRONMENT / "uv-state.new").write_text(json.dumps(state))
    (_ENVIRONMENT / "uv-state.new").replace(_ENVIRONMENT / UV_STATE)


def _project_environment(project: Project, layers: list[str], *, is_required: bool) -> Path:
    """Return the project's `.venv`, which a shell script may activate, or the job's environment if it needs none."""
    environment = project.workspace().folder / ".venv"
    is_layered = (site_packages(environment) / "zz-layers.pth").exists()
    if not is_required and not is_layered:
        return _ENVIRONMENT
    if not is_layered:
        if not site_packages(environment).is_dir():  # `uv venv` has made it for another Python.
            shutil.rmtree(environment, ignore_errors=True)
        create_environment(environment, [str(site_packages(_ENVIRONMENT))])
    write_launchers(environment / "bin" / "python", [str(site_packages(_ENVIRONMENT)), *layers])
    return environment


def _prepare_script(metadata: str, packages: list[str]) -> Path:
    """Return the interpreter of an environment for a script with inline metadata."""
    layers = _layers(metadata, None, packages, None, Selection())
    python = create_environment(Path(HOME, ".environments", f"script-{os.getpid()}"), layers)
    write_launchers(python, layers)
    _check_gpu(python, layers)
    return python


def _layers(
    metadata: str | None, file: Path | None, packages: list[str], project: Project | None, selection: Selection
) -> list[str]:
    """Return the layers for these requirements, in the recorded versions if there are any, and record them."""
    state = _read_state()
    node_folders = state["node_folders"]
    settings = [state["settings"], asdict(selection)]
    declaration = read_declaration(settings, metadata, [file] if file else [], packages, project)
    if recorded := find_snapshot(declaration.digest):
        layers = replay_layers(recorded, project, node_folders)
    else:
        layers = install_layers(read_requirements(metadata, file, packages), project, selection, node_folders)
    record_layers(declaration, recorded, layers, node_folders, sys.argv[2:])
    return layers


def _check_gpu(python: Path, layers: list[str]) -> None:
    if (state := _read_state())["has_gpu"]:
        check_gpu(python, list(filter(is_installed_by_job, layers)), state["node_folders"])


def _plain_interpreter(command: _Command, project: Project | None, metadata: str | None = None) -> Path | None:
    """Return the interpreter for an environment without layers, if a command needs one."""
    chosen = "".join(command.values("--python", "-p")[-1:])
    is_plain = not _read_state()["layers"] or inexpressible_setting(project, metadata)
    return find_python(python_requests(project, metadata, chosen)) or (Path(sys.executable) if is_plain else None)


def _prepare_plain(
    interpreter: Path, command: _Command, packages: list[str], project: Project | None, script: Path | None
) -> Path:
    """Return the Python of an environment without layers, which is the project's `.venv` or a script's own."""
    state = _read_state()
    options = [
        word
        for name in _SYNC_OPTIONS
        if name in command.options
        for word in [f"{name}={value}" for value in command.values(name)] or [name]
    ]
    packages = [*(state["packages"] if project else ()), *packages]
    with chdir(state["folder"]):
        settings = [state["settings"], options, command.values("--python", "-p")]
        declaration = read_declaration(settings, inline_metadata(script) if script else None, [], packages, project)
        own_folder = Path(HOME, ".environments", f"script-{declaration.digest}")
        environment = project.workspace().folder / ".venv" if project else own_folder
        python = environment / "bin" / "python"
        marker = environment / f"{declaration.digest}.synced"
        skips_sync = "--no-sync" in command.options or (command.name == "run" and skips_project())
        if marker.exists() or (skips_sync and python.exists()):
            return python
        if recorded := find_snapshot(declaration.digest):
            interpreter = recorded_python(recorded.python, is_plain=True) or interpreter
        if python.resolve() != interpreter.resolve() or len(visible_folders(python)) > 1:
            empty_environment(interpreter, environment)
        if recorded:
            replay_plain(recorded, project, python, state["node_folders"])
        else:
            install_plain(python, project, script, None, packages, lambda _: set(), state["node_folders"], options)
        record_plain(declaration, recorded, python)
    if state["has_gpu"]:
        check_gpu(python, visible_folders(python), state["node_folders"])
    for outdated_marker in environment.glob("*.synced"):
        outdated_marker.unlink()
    marker.touch()
    return python


def _run(python: Path, options: list[str], program: list[str]) -> NoReturn:
    """Run a program in an environment. Only reading `.env` files needs uv, which would install a script again."""
    os.environ["VIRTUAL_ENV"] = str(python.parent.parent)
    os.environ["PATH"] = f"{python.parent}:{os.environ.get('PATH', os.defpath)}"
    if {"-m", "--module"} & set(options):
        program = [str(python), "-m", *program]
    elif program[0].endswith(".py") or os.path.isfile(f"{program[0]}/__main__.py"):
        program = [str(python), *program]
    options = [option for option in options if option not in ("-m", "--module")]
    if options or "UV_ENV_FILE" in os.environ:
        program = [find_uv(), "run", "--no-project", f"--python={python}", *options, "--", *program]
    _execute(program)


def _execute(program: list[str]) -> NoReturn:
    for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores them, and a program would inherit that.
        signal.signal(number, signal.SIG_DFL)
    try:
        os.execvp(program[0], program)
    except OSError as error:
        sys.exit(f"cyxnode: uv cannot start {program[0]!r:.80}: {error.strerror}")


def _read_state() -> dict[str, Any]:
    return dict(json.loads((_ENVIRONMENT / UV_STATE).read_text()))
