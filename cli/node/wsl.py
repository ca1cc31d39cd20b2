"""Refuses --when-idle under WSL2, where it cannot protect the owner."""

from __future__ import annotations

from ...common.wsl import is_wsl2
from ...protocol.errors import LocalError
from .config import NodeConfig


def check_when_idle(options: NodeConfig, *, is_new: bool) -> None:
    """Refuse a new --when-idle. With a stored one the node starts paused, because it may have open claims."""
    if is_new and options.owner.when_idle is not None and is_wsl2():
        raise LocalError(
            "WSL2 cannot see Windows programs, so the machine would count as idle during a game",
            field="when-idle",
            fix="use --hours, or run `cyxnode pause` before you play",
        )
