"""Lets `cyxnode up` change the hosts and the time limit of scripts while the node runs.

At its start, the node writes its limits into a file. `up` rewrites that file, and the node reads it at each use. The
file names the node's process, so that `up` ignores one that a crash has left.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Annotated

import msgspec
from msgspec import Meta

from ....client.programs import RUN_FOLDER
from ....common.files import write_atomically
from ....node.script_options import ScriptConfig
from ....protocol.errors import LocalError, file_errors
from ....protocol.limits.scripts import TIME_LIMIT_MAX_S

LIMITS_FILE = "script-limits.json"


class ScriptLimits(msgspec.Struct, frozen=True):
    """What the node with the process id `pid` allows scripts. `hosts` are those besides the default ones."""

    pid: int
    hosts: tuple[str, ...]
    time_limit_s: Annotated[int, Meta(ge=1, le=TIME_LIMIT_MAX_S)]


class CurrentLimits:
    """The node's view of its limits. While the file cannot be read, the last ones stay in force."""

    def __init__(self, identity: Path, config: ScriptConfig) -> None:
        self._identity = identity
        self._limits = ScriptLimits(os.getpid(), config.script_host, config.script_time_limit)

    @contextmanager
    def published(self) -> Iterator[None]:
        """Let `up` change the limits while the context is open."""
        self._remove_file()  # An earlier node may have had the same process id, and a full disk prevents the write.
        with suppress(LocalError):
            write_limits(self._identity, self._limits)
        try:
            yield
        finally:
            self._remove_file()

    def read(self) -> ScriptLimits:
        self._limits = read_limits(self._identity, self._limits.pid) or self._limits
        return self._limits

    def _remove_file(self) -> None:
        with suppress(OSError):
            _path(self._identity).unlink()


def read_limits(identity: Path, pid: int) -> ScriptLimits | None:
    """Return the limits of the node with this process id, or None if it has published none that can be read."""
    try:
        limits = msgspec.json.decode(_path(identity).read_bytes(), type=ScriptLimits)
    except (OSError, ValueError, msgspec.MsgspecError):
        return None
    return limits if limits.pid == pid else None


def write_limits(identity: Path, limits: ScriptLimits) -> None:
    """Raise LocalError if the file cannot be written."""
    path = _path(identity)
    with file_errors(path, field="home", fix="check its permissions and the free disk space"):
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        write_atomically(path, msgspec.json.encode(limits), mode=0o600)


def _path(identity: Path) -> Path:
    return identity / RUN_FOLDER / LIMITS_FILE
