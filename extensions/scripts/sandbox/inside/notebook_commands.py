"""Runs in a notebook's kernel, and adds each failed command to the reply of its cell, where `notebook.py` finds it.

IPython only prints the failure of `!command`, `%pip` and `%run`, so a job whose training has crashed would succeed.
`lines = !command` takes another way through IPython, and is not watched.
"""

from __future__ import annotations

import shlex
import shutil
import sys
from functools import wraps
from typing import Any

_NOT_FOUND = 127  # as in a shell


def _report(shell: Any, command: str, code: int) -> None:
    if code:
        exit_code = 128 - code if code < 0 else code % 256 or 1
        shell.payload_manager.write_payload({"source": "cyxnode", "command": command, "code": exit_code}, single=False)


def _watch_shell_commands(shell: Any) -> None:
    """Watch the function below `shell.system`, since that method expands `{name}` from its direct caller's frame."""
    module: Any = sys.modules["ipykernel.zmqshell"]
    system = module.system

    def watched_system(command: str) -> Any:
        code = system(command)
        _report(shell, sys._getframe(1).f_locals.get("cmd", command), code)  # Once expanded, it may hold a secret.
        return code

    module.system = watched_system


def _watch_script_cells(shell: Any) -> None:
    """Watch `%%script`, which `%%bash` calls. It raises for a failed program, but not for a missing one."""
    script = shell.find_cell_magic("script")

    @wraps(script)
    def watched_script(line: str, cell: str) -> None:
        script(line, cell)
        options, command = script.parser.parse_known_args(shlex.split(line))
        if options.raise_error and not shutil.which(command[0]):
            _report(shell, f"%%script {line}", _NOT_FOUND)

    script.__self__.shebang = watched_script
    shell.register_magic_function(watched_script, "cell", "script")


def _watch_run(shell: Any) -> None:
    """Watch `%run`, which shows a script's exception and leaves it in `sys.last_value`."""
    run = shell.find_line_magic("run")

    @wraps(run)
    def watched_run(line: str) -> Any:
        earlier_error = getattr(sys, "last_value", None)
        value = run(line)
        if (error := getattr(sys, "last_value", None)) is not earlier_error:
            code = error.code if isinstance(error, SystemExit) else 1
            _report(shell, f"%run {line}", code if isinstance(code, int) else 1)
        return value

    shell.register_magic_function(watched_run, "line", "run")


def watch_commands(shell: Any) -> None:
    _watch_shell_commands(shell)
    _watch_script_cells(shell)
    _watch_run(shell)
