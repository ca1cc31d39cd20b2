"""Asks a worker for a script job's log and files. Any key of the buyer's home may ask, and none needs the chain."""

from __future__ import annotations

from msgspec import UNSET, UnsetType

from ....common.text import SILENCE_CAUSES
from ....protocol.errors import PeerUnreachable
from ....protocol.limits import scripts as limits
from ....protocol.limits.shared import REQUEST_TIMEOUT_S
from ....protocol.messages.scripts import (
    FilePiece,
    FilePieceRequest,
    Listing,
    ListingRequest,
    OutputRequest,
    ScriptOutput,
    Snapshot,
    SnapshotRequest,
    UsageFigures,
)
from ....protocol.scripts import Manifest, ScriptResult, read_manifest, read_script_result
from ....protocol.units import JobId, NodeId, base58
from ....scheduler.data.service import DataService
from ....scheduler.wire.protocols import SCRIPT_FILE, SCRIPT_LISTING, SCRIPT_OUTPUT, SCRIPT_SNAPSHOT
from ....scheduler.wire.wire import Wire

FILE_TIMEOUT_S = 120.0  # for a worker to list a folder of many files, or to hash a large one
SNAPSHOT_TIMEOUT_S = 1_800.0  # for a worker to copy and hash all that a running script has written


async def ask_output(
    wire: Wire, worker: NodeId, job: JobId, offset: int, *, waits: bool = False, count: int | UnsetType = UNSET
) -> ScriptOutput:
    """Return the next piece of a script's log. Raises TransientError or RemoteError."""
    return await _ask(wire, worker, OutputRequest(job=job, offset=offset, waits=waits, count=count))


async def ask_log_times(wire: Wire, worker: NodeId, job: JobId, offset: int) -> bytes:
    """Return the next piece of a log's times. Raises TransientError or RemoteError."""
    return (await _ask(wire, worker, OutputRequest(job=job, offset=offset, reads_times=True))).data


async def ask_usage(wire: Wire, worker: NodeId, job: JobId) -> UsageFigures | UnsetType:
    """Return what a script uses, if it is running. Raises TransientError or RemoteError."""
    return (await _ask(wire, worker, OutputRequest(job=job, offset=0, count=0, wants_usage=True))).usage


async def _ask(wire: Wire, worker: NodeId, request: OutputRequest) -> ScriptOutput:
    timeout_s = REQUEST_TIMEOUT_S + (limits.LOG_WAIT_S if request.waits else 0)
    try:
        return (await wire.ask(worker, SCRIPT_OUTPUT, request, ScriptOutput, within_s=timeout_s)).message
    except PeerUnreachable as error:
        name = wire.members.home_of(worker) or base58(worker)[:8]
        fate = "a script ends when its node stops, and starts again only with --restart"
        fix = "the log and the files stay on that node, so try again when `cyxnode queue` shows it online"
        raise PeerUnreachable(f"no answer from {name}: {SILENCE_CAUSES}; {fate}", fix=fix) from error


async def fetch_script_result(data: DataService, worker: NodeId, job: JobId) -> ScriptResult | None:
    """Return the result of a script that has ended, whether or not it is claimed, or None while it has not."""
    cid = (await ask_output(data.wire, worker, job, 0)).result
    if cid is None:
        return None
    return read_script_result(await data.fetch(cid, (worker,), job=job, max_bytes=limits.MANIFEST_MAX_BYTES))


async def fetch_snapshot(data: DataService, worker: NodeId, job: JobId) -> Manifest:
    """Let the worker collect the files that a running script has written so far, and return their manifest."""
    request = SnapshotRequest(job=job, number=data.wire.clock.unix_ms())
    snapshot = (await data.wire.ask(worker, SCRIPT_SNAPSHOT, request, Snapshot, within_s=SNAPSHOT_TIMEOUT_S)).message
    return read_manifest(await data.fetch(snapshot.manifest, (worker,), job=job, max_bytes=limits.MANIFEST_MAX_BYTES))


async def ask_listing(wire: Wire, worker: NodeId, job: JobId, patterns: tuple[str, ...]) -> Listing:
    """Return the files of a script that match a pattern. Raises TransientError or RemoteError."""
    request = ListingRequest(job, patterns)
    return (await wire.ask(worker, SCRIPT_LISTING, request, Listing, within_s=FILE_TIMEOUT_S)).message


async def ask_file_piece(
    wire: Wire, worker: NodeId, job: JobId, path: str, offset: int, *, wants_digest: bool = False
) -> FilePiece:
    """Return a piece of a listed file. Raises TransientError or RemoteError."""
    request = FilePieceRequest(job, path, offset, wants_digest)
    return (await wire.ask(worker, SCRIPT_FILE, request, FilePiece, within_s=FILE_TIMEOUT_S)).message
