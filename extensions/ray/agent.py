"""A machine's side of a cluster: serves the node's requests with the machine's own slots."""

from __future__ import annotations

import os
import socket
import tempfile
from collections import Counter
from collections.abc import AsyncIterator, Collection
from contextlib import ExitStack, asynccontextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import assert_never

import trio

from ...executor.device.failures import write_failure
from ...executor.sandbox.kept_checkpoints import KeptCheckpoints
from ...executor.sandbox.wire import Probed, Rechecked, ShownParts, to_failure
from ...executor.slot_set import SlotSet
from ...executor.training.case import StateRequest, WantedChunks
from ...protocol.errors import CyxError, ExecutionFailed, SlotLost
from ...protocol.ports.compute import Order, WorkSession
from ...protocol.ports.machine import Blob, BlobFile
from ...protocol.tree import Part, ShownState
from ...scheduler.wire.supervision import plain_nursery
from .blob_cache import BlobCache
from .channel import SlotChannel, without_parts
from .limits import HEARTBEAT_S, ORPHANED_S
from .messages import (
    NO_DIRECTIVES,
    Directives,
    MachineStatus,
    MissingBlobs,
    OpenSession,
    OrderHeader,
    ReadCheckpoints,
    Request,
    RunJudge,
    RunProbes,
    RunRecheck,
    RunTrial,
    RunUnits,
    SessionOpened,
    ShowState,
)


class MachineAgent:
    """Runs the node's requests on `slots`, which keep their checkpoints in the folder `scratch`."""

    def __init__(self, slots: SlotSet, scratch: Path, cache: BlobCache) -> None:
        self._slots = slots
        self._scratch = scratch
        self._cache = cache
        self._sessions = dict[int, WorkSession]()
        self._open_jobs = Counter[bytes]()
        self._directives = NO_DIRECTIVES
        self._changed = trio.Event()
        self._serving = trio.CancelScope()

    async def serve(self, control: socket.socket) -> None:
        """Take streams from `control` until the node or the actor is gone. All sessions are closed by then."""
        with self._serving:
            async with plain_nursery() as nursery:
                while True:
                    await trio.lowlevel.wait_readable(control.fileno())
                    try:
                        (file,) = socket.recv_fds(control, 1, 1, socket.MSG_CMSG_CLOEXEC)[1]
                    except (OSError, ValueError):
                        self._serving.cancel()
                    else:
                        nursery.start_soon(self._serve_stream, SlotChannel(socket.socket(fileno=file), self._scratch))

    async def _serve_stream(self, channel: SlotChannel) -> None:
        """Serve one request, then wait for the node to close the stream.

        The agent never closes a stream, so the node can treat any other end as the loss of the machine.
        """
        with channel:
            async with plain_nursery() as nursery:
                nursery.start_soon(self._serve_request, channel)
                await channel.wait_closed()
                nursery.cancel_scope.cancel()

    async def _serve_request(self, channel: SlotChannel) -> None:
        with suppress(SlotLost):
            try:
                await self._dispatch(channel, await channel.receive(Request))
            except SlotLost:
                raise
            except CyxError as error:
                await channel.fail(to_failure(error))
            except OSError as error:
                await channel.fail(to_failure(write_failure("the disk of this machine failed", error)))

    async def _dispatch(self, channel: SlotChannel, request: Request) -> None:
        match request:
            case Directives():
                await self._follow_node(channel, request)
            case OpenSession():
                await self._hold_session(channel, request)
            case RunTrial(session, within_s, perturbed_runs):
                with trio.move_on_after(within_s):  # the worker plans by this deadline
                    await channel.send(await self._session(session).attempt(perturbed_runs))
            case RunUnits(session, units, repeat):
                work = self._session(session)
                outcome = await (work.repeat(units) if repeat else work.work(channel.send, units))
                await channel.send(replace(outcome, result=b""))
                await channel.send_bytes(outcome.result)
            case RunRecheck(session, sampled_units):
                await channel.send(Rechecked(await self._session(session).recheck(sampled_units)))
            case RunProbes(session, unit, keys):
                await channel.send(Probed(await self._session(session).probes(unit, keys)))
            case ShowState(session, leaf, part, slices):
                state = await self._session(session).show(leaf, part, slices)
                await channel.send(without_parts(state))
                await channel.send_parts(state)
            case ReadCheckpoints(job, fingerprint, offset, size):
                with KeptCheckpoints(self._scratch, fingerprint).path(job).open("rb") as file:
                    await channel.send_file(file.fileno(), [(offset, size)])
            case RunJudge():
                await self._judge(channel, request)
            case _:
                assert_never(request)

    async def _follow_node(self, channel: SlotChannel, directives: Directives) -> None:
        """Apply the node's directives and report the status. The agent exits when this stream ends or goes silent."""
        try:
            async with plain_nursery() as nursery:
                nursery.start_soon(self._report_status, channel)
                with trio.CancelScope() as timeout:
                    while True:
                        self._apply(directives)
                        timeout.deadline = trio.current_time() + ORPHANED_S
                        directives = await channel.receive(Directives)
                nursery.cancel_scope.cancel()
        finally:
            self._serving.cancel()

    async def _report_status(self, channel: SlotChannel) -> None:
        while True:
            self._changed = trio.Event()
            await channel.send(MachineStatus(self._slots.slots, self._slots.description))
            with trio.move_on_after(HEARTBEAT_S):
                await self._changed.wait()

    def _apply(self, new: Directives) -> None:
        old = self._directives
        self._directives = new
        for slot in old.suspended ^ new.suspended:
            self._slots.suspend(slot, slot in new.suspended)
        for session in (new.stopped - old.stopped) & self._sessions.keys():
            self._sessions[session].stop()
        for slot, _ in new.interrupted.items() - old.interrupted.items():
            self._slots.interrupt(slot)
        if new.released != old.released:
            self._slots.set_released(new.released)
        if new.prepared != old.prepared:
            self._slots.prepare()
        KeptCheckpoints(self._scratch, b"").discard(lambda job: job not in new.jobs and not self._open_jobs[job])

    def _session(self, session: int) -> WorkSession:
        if session not in self._sessions:
            raise ExecutionFailed("the session has ended")
        return self._sessions[session]

    async def _hold_session(self, channel: SlotChannel, request: OpenSession) -> None:
        job = request.order.job
        self._open_jobs[job] += 1
        try:
            async with self._receive_order(channel, request.order) as order:
                if request.restore:
                    checkpoints = KeptCheckpoints(self._scratch, request.fingerprint)
                    checkpoints.path(job).unlink(missing_ok=True)
                    with checkpoints.open(job) as file:
                        await channel.receive_file(file.fileno())
                async with self._slots.work(order) as session:
                    self._sessions[request.session] = session
                    await channel.send(SessionOpened())
                    await trio.sleep_forever()
        finally:
            self._sessions.pop(request.session, None)
            self._open_jobs -= Counter([job])
            self._changed.set()

    async def _judge(self, channel: SlotChannel, request: RunJudge) -> None:
        async def show(leaf: int, parts: Collection[Part], slices: bytes = b"", /) -> ShownState | None:
            await channel.send(StateRequest(leaf, tuple(parts), slices))
            state = (await channel.receive(ShownParts)).state
            return None if state is None else await channel.receive_parts(state)

        async with self._receive_order(channel, request.order) as order:
            result = await channel.receive_bytes()
            await channel.send(await self._slots.judge(order, request.task, result, show))

    @asynccontextmanager
    async def _receive_order(self, channel: SlotChannel, header: OrderHeader) -> AsyncIterator[Order]:
        """Receive an order's missing blobs and yield the order.

        Complete blobs are cached. A partial blob lasts as long as the context, and fetches more chunks from the node on
        demand.
        """
        with ExitStack() as stack:
            stack.enter_context(self._cache.using(header.sizes))
            blobs: dict[str, Blob] = {cid: BlobFile(self._cache.path(cid), size) for cid, size in header.sizes.items()}
            # The cached copy of a partial blob may be another buyer's.
            missing = tuple(cid for cid in header.sizes if cid not in self._cache or cid in header.partial)
            await channel.send(MissingBlobs(missing))
            for cid in missing:
                if cid in header.partial:
                    file = stack.enter_context(tempfile.NamedTemporaryFile(dir=self._cache.folder))
                    blobs[cid] = await _receive_partial(channel, file.fileno(), Path(file.name), header.sizes[cid])
                else:
                    await self._cache.add(cid, header.sizes[cid], channel.receive_file)
            yield Order(
                header.encoded,
                blobs,
                header.job,
                header.placement,
                header.has_jury,
                mode=header.mode,
                limits_speed=header.limits_speed,
            )


async def _receive_partial(channel: SlotChannel, file: int, path: Path, size: int) -> BlobFile:
    async def fetch_chunks(chunks: Collection[int]) -> None:
        await channel.send(WantedChunks(tuple(chunks)))
        await channel.receive_file(file)

    os.ftruncate(file, size)
    await channel.receive_file(file)
    return BlobFile(path, size, fetch_chunks)
