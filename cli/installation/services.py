"""Finds, stops and starts the systemd services that run from this environment.

These are the user units of `up --service` and `network create --service`, and any other unit named `cyxnode*.service`,
such as the system unit of a bootstrap node.
"""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from ...common.installer import InstallError, shell_line
from ...common.systemd import READY_POLL_S, systemctl, unit_command, unit_path
from ...protocol.errors import LocalError
from .environment import holds_program
from .processes import count_scripts, cyxnode_arguments, running_commands

SYSTEM_UNITS = Path("/etc/systemd/system")
START_WATCH_S = 10.0  # Readiness is not awaited, because a node may wait for a chain on a machine that is off.


@dataclass(frozen=True, slots=True)
class Service:
    """A unit file, and the arguments with which it runs `cyxnode`."""

    path: Path
    arguments: tuple[str, ...]

    @property
    def unit(self) -> str:
        return self.path.name

    @property
    def scope(self) -> str:
        return "--system" if self.path.parent == SYSTEM_UNITS else "--user"

    @property
    def serves_nodes(self) -> bool:
        """Whether it runs a chain or a bootstrap node, which nodes need in order to leave and to join."""
        return self.arguments[:1] in (("network",), ("chain",), ("bootstrap",))

    def option(self, flag: str) -> str | None:
        return self.arguments[self.arguments.index(flag) + 1] if flag in self.arguments[:-1] else None

    def control(self, *arguments: str) -> str:
        return systemctl(self.scope, *arguments, self.unit)

    def show(self, name: str) -> str:
        """Return a property of the unit, or an empty string if neither systemd nor cyxnode is running."""
        try:
            return self.control("show", "--value", f"--property={name}").strip()
        except LocalError as error:
            if running_commands():
                fix = "log in directly rather than through su or sudo"
                raise InstallError(f"systemd cannot be asked about {self.unit}: {error.message}", fix=fix) from None
            return ""

    def is_running(self) -> bool:
        return self.show("ActiveState") in ("active", "activating", "reloading")

    def remove(self) -> None:
        if self.is_running():
            self.control("stop")
        with suppress(LocalError):  # Without a running systemd, deleting the links does the same.
            self.control("disable")
        for path in (*self.path.parent.glob(f"*.wants/{self.unit}"), self.path):
            path.unlink(missing_ok=True)
        with suppress(LocalError):  # systemd may not be running, and it has forgotten a unit that did not fail.
            systemctl(self.scope, "daemon-reload")
            self.control("reset-failed")


def find_services() -> list[Service]:
    """Return this environment's services in the order in which to stop them."""
    services = []
    for folder in (unit_path("cyxnode.service").parent, SYSTEM_UNITS):
        for path in sorted(folder.glob("cyxnode*.service")):
            command = unit_command(os.fsdecode(path.read_bytes())) if os.access(path, os.R_OK) else []
            arguments = cyxnode_arguments(command)
            if arguments is not None and holds_program(command[0]):
                services.append(Service(path, tuple(arguments)))
    return sorted(services, key=lambda service: service.serves_nodes)


def require_permission(services: Sequence[Service]) -> None:
    for service in services:
        if service.scope == "--system" and not os.access(SYSTEM_UNITS, os.W_OK):
            raise InstallError(f"{service.unit} is a system service", fix="run this command with sudo")


def commands_outside(services: Sequence[Service]) -> list[str]:
    """Describe the running cyxnode commands that belong to none of these services."""
    service_pids = {service.show("MainPID") for service in services}
    return [text for pid, text in running_commands().items() if str(pid) not in service_pids]


def refuse_while_scripts_run(services: Sequence[Service], option: str) -> None:
    """Raise InstallError if stopping a service would end a script. `option` names the command."""
    for service in services:
        if (pid := int(service.show("MainPID") or 0)) and (count := count_scripts(pid)):
            identity = [
                word for flag in ("--home", "--name") if (value := service.option(flag)) for word in (flag, value)
            ]
            pause = shell_line("cyxnode", "pause", "--after-job", *identity)
            message = (
                f"{option}: {service.unit} is running {count} script{'s' * (count > 1)}, and a script that is stopped "
                "ends for good unless its buyer chose --restart"
            )
            raise InstallError(message, fix=f"run `{pause}`, and try again when the node is idle; or add --force")


@contextmanager
def stopped(services: Sequence[Service]) -> Iterator[None]:
    """Stop services for the length of a block, and start them in reverse order even if it fails.

    systemd sends a plain SIGTERM, at which a node keeps its contracts open. `cyxnode down` might close them.
    """
    to_start: list[Service] = []
    try:
        for service in services:
            print(f"Stopping {service.unit}.", flush=True)
            to_start.insert(0, service)
            service.control("stop")
        yield
    finally:
        failed = _start(to_start)
        for service in to_start:
            if service in failed:
                fix = f"read `journalctl {service.scope} -u {service.unit}`"
                print(f"error: {service.unit} did not start (fix: {fix})", file=sys.stderr)
            else:
                print(f"Started {service.unit}.", flush=True)
    if failed:
        raise InstallError("cyxnode is updated, but not all of its services are running")


def _start(services: Sequence[Service]) -> set[Service]:
    """Start each service, and return those that fail to start or exit soon afterwards."""
    failed = set()
    for service in services:
        try:
            service.control("start")
        except LocalError:
            failed.add(service)
    deadline = time.monotonic() + START_WATCH_S
    while True:
        failed |= {service for service in services if service.show("SubState") not in ("start", "running")}
        if len(failed) == len(services) or time.monotonic() >= deadline:
            return failed
        time.sleep(READY_POLL_S)
