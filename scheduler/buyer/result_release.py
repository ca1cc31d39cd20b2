"""Tells a worker that it need not keep a result any longer (see `contract/kept_results.py`)."""

from __future__ import annotations

from ...protocol.messages.scripts import FilesReceived
from ...protocol.units import JobId, NodeId
from ..wire.protocols import FILES_RECEIVED
from ..wire.wire import Wire


async def release_result(
    wire: Wire, worker: NodeId, job: JobId, *, keeps_checkpoints: bool = False, keeps_folder: bool = False
) -> None:
    """Release a job's result, except for the parts of a script's that the options name. Raises CyxError."""
    await wire.deliver(worker, FILES_RECEIVED, wire.seal(FilesReceived(job, keeps_checkpoints, keeps_folder)))
