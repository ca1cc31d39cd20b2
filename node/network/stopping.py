"""Stops a provider that runs in another process."""

from __future__ import annotations

import time

from ...protocol.errors import LocalError
from ...protocol.limits.deal import LEAVING_S
from ..process import NodeProcess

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
