"""Starts a provider's service, and waits for a provider that runs in another process."""

from __future__ import annotations

import time
from collections.abc import Callable

from ...protocol.errors import LocalError
from ..expected_gpu import WAY_OUT
from ..process import NodeProcess, ProcessRecord
from .provider_service import UserService

READY_TIMEOUT_S = 900.0  # The first start on a GPU is slow, because it includes a comparison with the CPU.
READY_POLL_S = 0.25


def start_service(service: UserService, process: NodeProcess) -> ProcessRecord:
    """Install the service and wait until its node is ready. If the node cannot start, remove the service."""
    ready_records: list[ProcessRecord] = []

    def is_ready() -> bool:
        if (record := process.find()) is not None and (record.phase == "ready" or "gpu_missing" in record.facts):
            ready_records.append(record)
        return bool(ready_records)

    failure = "the node did not start, so the service was removed; `cyxnode down --unstake` returns any stake"
    service.start(is_ready, READY_TIMEOUT_S, failure)
    _check_gpu(ready_records[0])
    return ready_records[0]


def _check_gpu(record: ProcessRecord) -> None:
    """Raise LocalError if the node waits for its GPU, which may take for ever."""
    if message := record.facts.get("gpu_missing"):
        raise LocalError(f"the node (process {record.pid}) is {message}", field="device", fix=WAY_OUT)


def wait_until_ready(process: NodeProcess, notify: Callable[[str], None]) -> ProcessRecord | None:
    """Wait while the node is starting or stopping, then return its record, or None if it is not running."""
    deadline = time.monotonic() + READY_TIMEOUT_S
    announced = False
    while (record := process.find()) is not None and record.phase != "ready":
        _check_gpu(record)
        if time.monotonic() > deadline:
            fix = "wait for it, or stop it with `cyxnode down`"
            raise LocalError(f"the node (process {record.pid}) is still {record.phase}", field="name", fix=fix)
        if not announced:
            notify(f"the node is {record.phase}; waiting for it")
        announced = True
        time.sleep(READY_POLL_S)
    return record
