"""Stops a provider or a network that runs in another process."""

from __future__ import annotations

import os
import signal
import time
from contextlib import suppress

from ...protocol.errors import LocalError
from ...protocol.limits.deal import LEAVING_S
from ..process import NodeProcess, holds_lock
from .state import NetworkFolder

EXIT_GRACE_S = 30.0  # Added to the node's own shutdown timeouts.
POLL_INTERVAL_S = 0.1


def stop_node(process: NodeProcess, drain_s: float) -> None:
    """Ask the node to stop, and wait for it to exit.

    The node enforces the timeout itself, so interrupting the caller does not affect it.
    """
    deadline = time.monotonic() + LEAVING_S + max(drain_s, process.drain_s()) + EXIT_GRACE_S
    process.request_stop(drain_s)
    while (record := process.find()) is not None:
        if time.monotonic() > deadline:
            fix = f"end it with `kill {record.pid}`, then run `cyxnode down` again"
            raise LocalError(f"the node (process {record.pid}) has not stopped in time", field="timeout", fix=fix)
        time.sleep(POLL_INTERVAL_S)


def stop_network(folder: NetworkFolder) -> bool:
    """Ask the network to stop, and wait for it to exit. Return False if it is not running."""
    pid = folder.read_pid()
    if not holds_lock(pid, folder.lock_path):
        if not folder.is_running():
            return False
        fix = (
            "stop it with Ctrl-C where it was started: it is still starting, a release before 0.9.0 has started it, "
            "or it runs as another user or in another container"
        )
        raise LocalError(f"the network in {folder.path} cannot be signalled from here", field="home", fix=fix)
    with suppress(ProcessLookupError):
        os.kill(pid, signal.SIGTERM)
    deadline = time.monotonic() + EXIT_GRACE_S
    while folder.is_running():
        if time.monotonic() > deadline:
            raise LocalError(f"the network (process {pid}) has not stopped in time", fix=f"end it with `kill {pid}`")
        time.sleep(POLL_INTERVAL_S)
    return True
