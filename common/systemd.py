"""Systemd user units that run a cyxnode command in the background."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from hashlib import sha256
from pathlib import Path

from ..protocol.causes import shortened
from ..protocol.errors import LocalError
from ..protocol.limits.deal import LEAVING_S
from .files import write_atomically
from .wsl import is_wsl2

STOP_TIMEOUT_S = round(LEAVING_S) + 30  # time for the jurors of open claims, and to stop a local network
RESTART_AFTER_S = 15
SYSTEMCTL_TIMEOUT_S = STOP_TIMEOUT_S + 30
PASSED_VARIABLES = re.compile(
    r"PATH|LD_LIBRARY_PATH|PYTHONPATH|CUDA_\w+|HF_(HOME|ENDPOINT|HUB_CACHE|TOKEN_PATH)|CYXNODE_(IPFS|LOG)_\w+|"
    r"RAY_(ADDRESS|AUTH_MODE|AUTH_TOKEN|AUTH_TOKEN_PATH|TMPDIR|USE_TLS|TLS_\w+)|"
    r"CYXNODE_UPNP|SSL_CERT_(FILE|DIR)|TZ|(?i:(https?|all|no)_proxy)"
)
"""The environment variables that are copied into a unit, since a service does not inherit the shell's. Variables that
set options are saved with the other settings instead."""

READY_POLL_S = 0.25
POLKIT_RULE_PATH = "/etc/polkit-1/rules.d/50-cyxnode.rules"  # lets a service keep the machine awake


class UserUnit(ABC):
    """A systemd user unit that runs a cyxnode command."""

    @property
    @abstractmethod
    def unit(self) -> str:
        """The name of the unit."""

    @property
    @abstractmethod
    def arguments(self) -> list[str]:
        """The arguments with which the unit runs `cyxnode`."""

    @property
    @abstractmethod
    def template(self) -> str:
        """The unit file, with `{command}` for the lines of the command and its environment."""

    @staticmethod
    def unit_name(home: Path, name: str, default_folder: str, default_unit: str) -> str:
        """Return a unit name that is unique to the folder `home / name`.

        The folder `default_folder` in the default home gets the short name `default_unit`.
        """
        if (folder := (home / name).resolve()) == (Path.home() / ".cyxnode" / default_folder).resolve():
            return default_unit
        label = re.sub(r"[^A-Za-z0-9_-]", "-", name)[:64]
        return f"cyxnode-{label}-{sha256(os.fsencode(folder)).hexdigest()[:8]}.service"

    @property
    def path(self) -> Path:
        """The path of the unit file."""
        return unit_path(self.unit)

    def text(self, environment: Mapping[str, str]) -> str:
        """Return the contents of the unit file."""
        arguments = ["-P", "-m", "cyxnode.cli.main", *self.arguments]
        command = " ".join([_quote(sys.executable), *(_quote(word).replace("$", "$$") for word in arguments)])
        passed_variables = {name: value for name, value in environment.items() if PASSED_VARIABLES.fullmatch(name)}
        variables = (f"Environment={_quote(f'{name}={value}')}" for name, value in sorted(passed_variables.items()))
        return self.template.format(command="\n".join([f"ExecStart={command}", *variables]))

    def start(self, is_ready: Callable[[], bool], within_s: float, failure: str) -> None:
        """Install the unit and wait until it is ready.

        If it cannot start, remove it and raise a LocalError with the message `failure`.
        """
        deadline = time.monotonic() + within_s
        try:
            self.install()
            while not is_ready():
                if self.has_exited() or time.monotonic() > deadline:
                    fix = f"read `journalctl --user -u {self.unit}`, or run this command without --service to see why"
                    raise LocalError(failure, field="service", fix=fix)
                time.sleep(READY_POLL_S)
        except LocalError:
            self.remove()
            raise

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Stop the unit, if it is installed. It starts again only if the block fails."""
        if installed := self.path.exists():
            _systemctl("stop", self.unit, check=False)
        try:
            yield
        except BaseException:
            if installed:
                _systemctl("start", self.unit, check=False)
            raise

    def install(self) -> None:
        """Write and enable the unit, and start it."""
        self._write(self.text(os.environ))
        _systemctl("enable", str(self.path))
        _systemctl("restart", self.unit)

    def update(self) -> bool:
        """Bring the installed unit up to date without a restart, and return whether it has changed.

        Its command and environment stay, because they are those of the running process.
        """
        old_text = os.fsdecode(self.path.read_bytes())
        command_lines = re.findall(r"^(?:ExecStart|Environment)=(?:.*\\\n)*.*", old_text, re.MULTILINE)
        new_text = self.template.format(command="\n".join(command_lines))
        if new_text != old_text:
            self._write(new_text)
        return new_text != old_text

    def _write(self, text: str) -> None:
        """Write the unit file and have systemd read it. It is private, because a proxy URL may hold a password."""
        try:
            self.path.parent.mkdir(parents=True, exist_ok=True)
            write_atomically(self.path, os.fsencode(text), mode=0o600)
        except OSError as error:
            fix = "check its owner and mode"
            raise LocalError(f"cannot write {self.path}: {error.strerror}", field="service", fix=fix) from None
        _systemctl("daemon-reload")

    def has_exited(self) -> bool:
        """Return whether the process that was started has ended, even if systemd is about to restart it."""
        output = _systemctl("show", "--property=SubState,NRestarts", self.unit)
        state = dict(line.partition("=")[::2] for line in output.splitlines())
        return state.get("SubState") not in ("start", "running") or state.get("NRestarts", "0") != "0"

    def remove(self) -> bool:
        """Stop, disable and delete the unit. Returns whether there was one."""
        if not self.path.exists():
            return False
        if reachable := _manager_problem() is None:
            _systemctl("stop", self.unit, check=False)
            _systemctl("disable", self.unit, check=False)
        for path in (self.path, self.path.parent / "default.target.wants" / self.unit):
            path.unlink(missing_ok=True)
        if reachable:
            _systemctl("daemon-reload")
            _systemctl("reset-failed", self.unit, check=False)
        return True


def node_unit(home: Path, name: str) -> str:
    """Return the name of the unit that runs the node `name` of a home."""
    return UserUnit.unit_name(home, name, "node", "cyxnode.service")


def network_unit(home: Path) -> str:
    """Return the name of the unit that runs the network of a home."""
    return UserUnit.unit_name(home, "network", "network", "cyxnode-network.service")


def unit_path(unit: str) -> Path:
    return Path(os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config") / "systemd" / "user" / unit


def is_service() -> bool:
    """Return whether systemd started this very process. Before version 248, systemd does not say."""
    return os.environ.get("SYSTEMD_EXEC_PID") == str(os.getpid())


def require_systemd(command: str = "cyxnode up") -> None:
    """Raise LocalError unless this user has a running systemd manager."""
    if (problem := _manager_problem()) is not None:
        fix = (
            f"log in directly rather than through su or sudo; without systemd, run `{command}` in tmux or a supervisor"
        )
        if is_wsl2():
            fix = (
                "set systemd=true under [boot] in /etc/wsl.conf, then run `wsl --shutdown`; "
                "see docs/guides/installing.md"
            )
        raise LocalError(f"systemd's user manager is not available: {problem}", field="service", fix=fix)


def lingers() -> bool:
    """Return whether the user's services start at boot and survive a logout."""
    import pwd

    return (Path("/var/lib/systemd/linger") / pwd.getpwuid(os.getuid()).pw_name).exists()


def enable_lingering() -> None:
    """Let this user's services run without a login. Raises LocalError if that needs an administrator."""
    command = ["loginctl", "enable-linger", "--no-ask-password"]
    fix = 'run `sudo loginctl enable-linger "$USER"`'
    try:
        process = subprocess.run(command, capture_output=True, text=True, timeout=SYSTEMCTL_TIMEOUT_S, check=False)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise LocalError(f"loginctl did not run: {error}", field="linger", fix=fix) from None
    if process.returncode:
        message = " ".join(process.stderr.split()) or f"loginctl exited with {process.returncode}"
        raise LocalError(shortened(message, 300), field="linger", fix=fix)


def _manager_problem() -> str | None:
    try:
        _systemctl("show", "--property=Version")
    except LocalError as error:
        return error.message
    return None


def _systemctl(*arguments: str, check: bool = True) -> str:
    return systemctl("--user", *arguments, check=check)


def systemctl(scope: str, *arguments: str, check: bool = True) -> str:
    """Run systemctl for the manager `--user` or `--system`, and return its output. Raises LocalError."""
    command = ["systemctl", scope, *arguments]
    try:
        process = subprocess.run(command, capture_output=True, text=True, timeout=SYSTEMCTL_TIMEOUT_S, check=False)
    except FileNotFoundError:
        raise LocalError("systemctl is not installed", field="service", fix="run without --service") from None
    except (OSError, subprocess.TimeoutExpired) as error:
        raise LocalError(str(error), field="service", fix=f"see `systemctl {scope} status`") from None
    if check and process.returncode:
        message = " ".join(process.stderr.split()) or f"systemctl exited with {process.returncode}"
        raise LocalError(shortened(message, 300), field="service", fix=f"see `systemctl {scope} status`")
    return process.stdout


def unit_command(text: str) -> list[str]:
    """Return the words of the command in a unit file, whether `UserUnit.text` wrote it or a person."""

    def unescape(match: re.Match[str]) -> str:
        if match[0] == "%h":
            return str(Path.home())
        return chr(int(match[0][2:], 16)) if len(match[0]) > 2 else match[0][1]

    line = re.search(r"^ExecStart=(.+)", text.replace("\\\n", " "), re.MULTILINE)
    words = re.findall(r'"((?:\\.|[^"\\])*)"|(\S+)', line[1] if line else "")
    command = [re.sub(r"\\x[0-9a-f]{2}|\\.|%[%h]", unescape, quoted or bare) for quoted, bare in words]
    return command[:1] + [argument.replace("$$", "$") for argument in command[1:]]


def _quote(word: str) -> str:
    """Quote one word of a unit file, in which `%` begins a specifier and a backslash begins an escape."""
    escaped = word.replace("\\", "\\\\").replace('"', '\\"').replace("%", "%%")
    return '"' + re.sub(r"[\x00-\x1f\x7f]", lambda match: f"\\x{ord(match[0]):02x}", escaped) + '"'
