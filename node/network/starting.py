"""Starts a provider's service, and waits for a provider that runs in another process."""

from __future__ import annotations

import math
import time
from collections.abc import Callable

from ...protocol.errors import ChainUnreachable, LocalError
from ..expected_gpu import WAY_OUT
from ..process import NodeProcess, ProcessRecord
from .provider_service import UserService

READY_TIMEOUT_S = 900.0  # The first start on a GPU is slow, because it includes a comparison with the CPU.
READY_POLL_S = 0.25


def start_service(service: UserService, process: NodeProcess) -> None:
    """Install the service, and wait until its node is ready or waits for its chain. Remove it if it cannot start."""
    ready_records: list[ProcessRecord] = []

    def is_ready() -> bool:
        record = process.find()
        if record is not None and (record.phase == "ready" or record.chain_outage or "gpu_missing" in record.facts):
            ready_records.append(record)
        return bool(ready_records)

    failure = "the node did not start, so the service was removed; `cyxnode down --unstake` returns any stake"
    service.start(is_ready, READY_TIMEOUT_S, failure)
    _check_gpu(ready_records[0])


def _check_gpu(record: ProcessRecord) -> None:
    """Raise LocalError if the node waits for its GPU, which may take for ever."""
    if message := record.facts.get("gpu_missing"):
        raise LocalError(f"the node (process {record.pid}) is {message}", field="device", fix=WAY_OUT)


def wait_until_ready(
    process: NodeProcess, notify: Callable[[str], None], wait_s: float | None = None
) -> ProcessRecord | None:
    """Wait while the node is starting or stopping, then return its record, or None if it is not running.

    While the node waits for its chain, only `wait_s` bounds the wait. ChainUnreachable is raised after it.
    """
    deadline = time.monotonic() + READY_TIMEOUT_S
    outage_deadline = time.monotonic() + (math.inf if wait_s is None else wait_s)
    last_message = ""
    while (record := process.find()) is not None and record.phase != "ready":
        _check_gpu(record)
        message = f"the node is {record.phase}; waiting for it"
        if outage := record.chain_outage:
            if time.monotonic() > outage_deadline:
                raise ChainUnreachable(f"{outage}; the node (process {record.pid}) starts when it is back")
            message = f"waiting: {outage}; the node (process {record.pid}) starts when it is back"
            deadline = time.monotonic() + READY_TIMEOUT_S
        if time.monotonic() > deadline:
            fix = "wait for it, or stop it with `cyxnode down`"
            raise LocalError(f"the node (process {record.pid}) is still {record.phase}", field="name", fix=fix)
        if message != last_message:
            notify(message)
        last_message = message
        time.sleep(READY_POLL_S)
    return record
