"""The command `uv` of a job, which makes the real one use the job's layers instead of downloading everything again.

`uv sync` and `uv run` get their project installed as a script does (`plan.py`), with the extras and groups that their
options choose. `uv pip` sees the lower layers through stand-ins (`uv.py`), and its `--system` is the job's environment.
Everything else is left to the real uv. A project that layers cannot hold gets an environment without them
(`plain.py`), and so does a command with an option that they do not follow, such as `--resolution`.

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
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any, NoReturn

from . import HOME, JOB_ENVIRONMENT
from .command import inline_metadata
from .environment import (
    UV_STATE,
    FinalFailure,
    create_environment,
    is_installed_by_job,
    is_set,
    say,
    site_packages,
    skips_project,
    write_launchers,
)
from .project import PROJECT_ERRORS, Project, Selection, default_selection, find_project
from .pytorch import check_gpu
from .uv import UvFailed, find_uv, stand_ins
from .uv_options import options_of, with_absolute_path
from .uv_request import UvRequest, install_request

_ENVIRONMENT = Path(JOB_ENVIRONMENT)
_VALUE_OPTIONS = (
    *("--extra", "--group", "--no-group", "--package", "--project", "--directory", "--with", "-w", "--python", "-p"),
    *("--env-file", "--color", "--link-mode", "--with-editable", "--with-requirements"),
)
_SYNC_FLAGS = ("--frozen", "--locked", "--no-editable")  # Plain `uv sync` gets them.
_RUN_OPTIONS = ("--env-file", "--no-env-file", "-m", "--module")  # They are passed on.
_FLAGS = (
    *("--all-extras", "--all-groups", "--all-packages", "--no-dev", "--dev", "--no-default-groups", "--no-sync"),
    *("--frozen", "--locked", "--active", "--exact", "--inexact", "--no-editable", "--compile-bytecode"),
    *("-q", "--quiet", "-v", "--verbose", "--no-progress", "--no-env-file", "-m", "--module", "-s", "--script"),
    *("--no-project", "--no-python-downloads"),
)
_LEFT_TO_UV = ("--help", "--gui-script")


@dataclass(slots=True)
class _Command:
    """A command line of `uv run` or `uv sync`."""

    name: str = ""
    options: dict[str, list[str]] = field(default_factory=dict)  # A flag has no values.
    plain_options: list[str] = field(default_factory=list)  # such as `--resolution=lowest`
    program: list[str] = field(default_factory=list)

    def values(self, *names: str) -> list[str]:
        return [value for name in names for value in self.options.get(name, ())]

    def has_plain_option(self, prefix: str) -> bool:
        return any(word.startswith(prefix) for word in self.plain_options)

    @property
    def python(self) -> str:
        return "".join(self.values("--python", "-p")[-1:])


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
        except UvFailed:  # uv has printed why.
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
    """Return a command line, or None if it is another command or has an option that `uv run` lacks."""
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
        elif word.startswith("-") and (option := options_of("run").get(name)) and option.name not in _LEFT_TO_UV:
            value = f"={value if has_value else next(remaining, '')}" if option.takes_value else ""
            command.plain_options.append(option.name + value)
        else:
            return None
    return command if command.name == "sync" or command.program else None


def _prepare(command: _Command) -> Path | None:
    """Install what a command needs. Return the interpreter for it, or None if the real uv should take over."""
    os.chdir(Path(*command.values("--directory")[-1:]))
    packages = [
        part for text in command.values("--with", "-w") for part in re.split(r",(?=\s*[A-Za-z])(?![^\[]*\])", text)
    ]
    packages += [f"{Path(folder).absolute()}/" for folder in command.values("--with-editable")]
    files = [Path(name).absolute() for name in command.values("--with-requirements")]
    plain_options = list(map(with_absolute_path, command.plain_options))
    if command.name == "sync" and command.has_plain_option("--upgrade"):
        return None  # Later commands follow the lock that it writes.
    request = UvRequest(packages=packages, with_files=files, python=command.python, plain_options=plain_options)
    script = Path(*command.program[:1])
    if script.suffix == ".py" and script.is_file() and (metadata := inline_metadata(script)) is not None:
        return _separate_environment(replace(request, script=script.absolute(), metadata=metadata), [])
    if command.options.keys() & {"-s", "--script"}:
        return None
    project = None if "--no-project" in command.options else find_project(Path(*command.values("--project")[-1:]))
    if project is None and (packages or files):
        return _prepare_with(request)
    if project is None or "UV_PROJECT_ENVIRONMENT" in os.environ:
        return None
    for name in command.values("--package"):
        project = next((member for member in project.workspace().members() if member.name == name), None)
        if project is None:
            return None
    with (_ENVIRONMENT / "sync.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        state = _read_state()
        is_synced = "--no-sync" in command.options and "selection" in state
        if not is_synced and not (command.name == "run" and skips_project()):
            if command.has_plain_option("--only-") and _selection(command, project, state).options():
                return None  # One `uv sync` cannot take both `--only-group` and the extras of an earlier command.
            _sync(command, request, project, state)
        elif packages or files:
            return None if state.get("plain_python") else _prepare_with(request)
        if state.get("plain_python") and state["project"] == str(project.folder):
            return Path(state["plain_python"])
        if not state["layers"]:
            return _ENVIRONMENT / "bin" / "python"
        return _project_environment(project, state["layers"], is_required=command.name == "sync") / "bin" / "python"


def _sync(command: _Command, request: UvRequest, project: Project, state: dict[str, Any]) -> None:
    """Give the job's environment the layers of a project, or else fill the project's `.venv` without them."""
    request = replace(
        request,
        project=project,
        file=state["file"] and Path(state["file"]),
        packages=[*state["packages"], *request.packages],
        selection=_selection(command, project, state),
        flags=[name for name in _SYNC_FLAGS if name in command.options],
    )
    declaration = request.declaration(state)
    environment = project.workspace().folder / ".venv"
    is_intact = not state.get("plain_python") or os.path.exists(state["plain_python"])
    if is_intact and (str(project.folder), declaration.digest) == (state.get("project"), state.get("digest")):
        return
    layers = install_request(request, declaration, state, environment)
    if layers and layers != state["layers"]:
        write_launchers(create_environment(_ENVIRONMENT, layers), layers)
    python = (_ENVIRONMENT if layers else environment) / "bin" / "python"
    _check_gpu(python, state)
    state |= {"project": str(project.folder), "selection": asdict(request.selection), "digest": declaration.digest}
    state |= {"layers": layers or state["layers"], "plain_python": "" if layers else str(python)}
    (_ENVIRONMENT / "uv-state.new").write_text(json.dumps(state))
    (_ENVIRONMENT / "uv-state.new").replace(_ENVIRONMENT / UV_STATE)


def _selection(command: _Command, project: Project, state: dict[str, Any]) -> Selection:
    """Return what a command's options choose. As in uv, `run` keeps the extras of an earlier `sync`."""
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
    return selection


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


def _prepare_with(request: UvRequest) -> Path | None:
    """Return the interpreter for `--with` without syncing a project. As in uv, the job's packages stay visible."""
    state = _read_state()
    if not state["layers"] or os.environ.get("VIRTUAL_ENV") != JOB_ENVIRONMENT:
        return None
    file = state["file"] and Path(state["file"])
    request = replace(request, file=file, packages=[*state["packages"], *request.packages])
    return _separate_environment(request, [str(site_packages(_ENVIRONMENT))])


def _separate_environment(request: UvRequest, visible: list[str]) -> Path:
    """Return the interpreter of an environment for one request. `visible` folders come after its own layers."""
    state = _read_state()
    declaration = request.declaration(state)
    environment = Path(HOME, ".environments", f"script-{declaration.digest}")
    python = environment / "bin" / "python"
    with environment.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (environment / "complete").exists():
            if layers := install_request(request, declaration, state, environment):
                if visible:
                    layers = list(dict.fromkeys([*filter(is_installed_by_job, layers), *visible, *layers]))
                write_launchers(create_environment(environment, layers), layers)
            elif python.resolve() == Path(sys.executable).resolve():
                lines = (f"import site; site.addsitedir({folder!r})\n" for folder in visible)
                (site_packages(environment) / "zz-job.pth").write_text("".join(lines))
            _check_gpu(python, state)
            (environment / "complete").touch()
    return python


def _check_gpu(python: Path, state: dict[str, Any]) -> None:
    if state["has_gpu"]:
        check_gpu(python, state["node_folders"])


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
