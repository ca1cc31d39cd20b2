"""The node's side of work and judging on another machine."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace

import structlog
import trio

from ...executor.sandbox.files import open_blobs
from ...executor.sandbox.kept_checkpoints import KeptCheckpoints
from ...executor.sandbox.wire import Probed, Rechecked, ShownParts
from ...executor.training.case import StateRequest, WantedChunks
from ...protocol.envelope.cid import CHUNK_BYTES
from ...protocol.errors import ExecutionFailed
from ...protocol.limits.verification import PERTURBED_RUNS_MAX
from ...protocol.ports.compute import BatchDone, Finding, JudgingTask, Order, RevealState, TrialResult, WorkDone
from ...protocol.ports.machine import Blob, BlobFile
from ...protocol.tree import Part, ShownState
from ...protocol.units import Buffer, base58
from ...scheduler.wire.supervision import plain_nursery
from .channel import SlotChannel, data_ranges, without_parts
from .machine_link import MachineLink
from .messages import (
    MissingBlobs,
    OpenSession,
    OrderHeader,
    ReadCheckpoints,
    RunJudge,
    RunProbes,
    RunRecheck,
    RunTrial,
    RunUnits,
    SessionOpened,
    ShowState,
)
from .mirror import CheckpointMirror

log = structlog.get_logger()


class RemoteWork:
    """A `WorkSession` that runs on another machine. Its methods may also raise SlotLost."""

    def __init__(self, link: MachineLink, session: int, job: bytes, mirror: CheckpointMirror) -> None:
        self._link = link
        self._session = session
        self._job = job
        self._mirror = mirror

    async def attempt(self, perturbed_runs: int = PERTURBED_RUNS_MAX) -> TrialResult:
        within_s = max(0.0, trio.current_effective_deadline() - trio.current_time())
        async with self._link.request(RunTrial(self._session, within_s, perturbed_runs)) as channel:
            attempt: TrialResult = await channel.receive(TrialResult)
            return attempt

    async def work(self, emit: Callable[[BatchDone], Awaitable[None]], units: int = 0) -> WorkDone:
        try:
            return await self._run(units, emit)
        except ExecutionFailed:
            self._mirror.stop()
            raise

    async def repeat(self, units: int) -> WorkDone:
        return await self._run(units, None)

    async def _run(self, units: int, emit: Callable[[BatchDone], Awaitable[None]] | None) -> WorkDone:
        # Only keep checkpoints from here on: a trial may not lead to a contract, whose end would discard them.
        self._link.keep_checkpoints(self._job)
        async with self._link.request(RunUnits(self._session, units, repeat=emit is None)) as channel:
            while isinstance(report := await channel.receive(BatchDone | WorkDone), BatchDone):
                self._mirror.note_checkpoint(report.checkpoint)
                if emit is not None:
                    await emit(report)
            outcome: WorkDone = replace(report, result=await channel.receive_bytes())
            return outcome

    async def recheck(self, units: Sequence[int]) -> str:
        async with self._link.request(RunRecheck(self._session, tuple(units))) as channel:
            rechecked: Rechecked = await channel.receive(Rechecked)
            return rechecked.reason

    async def probes(self, unit: int, keys: Sequence[bytes]) -> tuple[bytes, ...]:
        async with self._link.request(RunProbes(self._session, unit, tuple(keys))) as channel:
            probed: Probed = await channel.receive(Probed)
            return probed.probes

    def stop(self) -> None:
        self._link.stop(self._session)

    async def show(self, leaf: int, part: Part, slices: bytes = b"") -> ShownState:
        async with self._link.request(ShowState(self._session, leaf, part, slices)) as channel:
            return await channel.receive_parts(await channel.receive(ShownState))

    async def copy(self, leaf: int, part: Part) -> ShownState:
        return await self.show(leaf, part)


@asynccontextmanager
async def open_remote_work(link: MachineLink, order: Order, fingerprint: bytes) -> AsyncIterator[RemoteWork]:
    """Open a work session on another machine.

    The order's placement must use that machine's own slot names. A machine that has not worked on this job yet receives
    the node's copy of its checkpoints.
    """

    async def fetch(offset: int, size: int, file: int, target_offset: int) -> None:
        async with link.request(ReadCheckpoints(order.job, checkpoints.fingerprint, offset, size)) as channel:
            await channel.receive_file(file, target_offset - offset)

    checkpoints = KeptCheckpoints(link.scratch, fingerprint).for_mode(order.mode)
    mirror = CheckpointMirror(checkpoints, order.job, fetch, link.scratch_bytes)
    restore = bool(order.job) and order.job not in link.jobs
    with link.session() as session:
        async with link.request(OpenSession(session, _header(order), checkpoints.fingerprint, restore)) as channel:
            await _send_blobs(channel, order)
            if restore:
                path = checkpoints.path(order.job)
                await _send_blob(channel, BlobFile(path, path.stat().st_size) if path.exists() else b"")
            await channel.receive(SessionOpened)
            log.info("session opened", job=base58(order.job), host=link.host)
            async with plain_nursery() as nursery:
                if order.job:
                    nursery.start_soon(mirror.run)
                yield RemoteWork(link, session, order.job, mirror)
                nursery.cancel_scope.cancel()


async def judge_remotely(
    link: MachineLink, order: Order, task: JudgingTask, result: Buffer, show: RevealState
) -> Finding:
    """Verify a claim on another machine, fetching the states and data that its juror asks for."""
    async with link.request(RunJudge(_header(order), task)) as channel:
        await _send_blobs(channel, order)
        await channel.send_bytes(result)
        while True:
            match await channel.receive(StateRequest | WantedChunks | Finding):
                case StateRequest(leaf, parts, slices):
                    state = await show(leaf, parts, slices)
                    await channel.send(ShownParts(state and without_parts(state)))
                    if state is not None:
                        await channel.send_parts(state)
                case WantedChunks(chunks):
                    await _send_chunks(channel, order, chunks)
                case Finding() as finding:
                    return finding


def _header(order: Order) -> OrderHeader:
    sizes = {cid: len(blob) for cid, blob in order.blobs.items()}
    partial = frozenset(cid for cid, blob in order.blobs.items() if isinstance(blob, BlobFile) and blob.bring)
    return OrderHeader(
        order.encoded, sizes, partial, order.job, order.placement, order.has_jury, order.mode, order.limits_speed
    )


async def _send_blobs(channel: SlotChannel, order: Order) -> None:
    for cid in (await channel.receive(MissingBlobs)).cids:
        await _send_blob(channel, order.blobs[cid])


async def _send_blob(channel: SlotChannel, blob: Blob) -> None:
    if not isinstance(blob, BlobFile):
        return await channel.send_bytes(blob)
    with open_blobs([blob]) as (file,):
        await channel.send_file(file, data_ranges(file, min(blob.size, os.fstat(file).st_size)))


async def _send_chunks(channel: SlotChannel, order: Order, chunks: tuple[int, ...]) -> None:
    blob = next((blob for blob in order.blobs.values() if isinstance(blob, BlobFile) and blob.bring), None)
    if blob is None or blob.bring is None:
        raise ExecutionFailed("the worker process requested chunks of a dataset that it already has in full")
    await blob.bring(chunks)
    starts = [chunk * CHUNK_BYTES for chunk in chunks if 0 <= chunk * CHUNK_BYTES < blob.size]
    with open_blobs([blob]) as (file,):
        await channel.send_file(file, [(start, min(CHUNK_BYTES, blob.size - start)) for start in starts])
