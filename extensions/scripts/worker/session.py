"""Runs a script as the one instalment of its contract.

    start ──▶ running ──▶ exit is stored ──▶ files and log are stored ──▶ claim
      ▲          │
      └──────────┘ a pause or a crash, if the order has `restart`

A session continues from wherever the contract's record stands. So a script that has ended never runs twice, even if
the node crashes, or its disk is full, while the files are collected. `KeptResults` keeps them afterwards.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from hashlib import sha256
from typing import Any, NoReturn

import trio
from msgspec import UNSET
from msgspec.structs import replace

from ....common.text import duration_text
from ....protocol.causes import shortened
from ....protocol.envelope import codec
from ....protocol.envelope.cid import CHUNK_BYTES
from ....protocol.errors import DiskFull, ExecutionFailed, RemoteError
from ....protocol.limits import scripts as limits
from ....protocol.order import ScriptOrder
from ....protocol.ports.compute import BatchDone, WorkDone
from ....protocol.ports.machine import Blobs
from ....protocol.scripts import LACKS, ScriptExit, ScriptResult, read_script_result
from ....protocol.slots import DeviceSlot
from ....protocol.units import JobId, NodeId
from ....scheduler.contract.records import ContractStore
from ....scheduler.contract.stored_script import StoredScript
from ....scheduler.wire.supervision import plain_nursery
from ....scheduler.worker.extension import RESTART_FIX, StopRequest
from ....scheduler.worker.training.faults import when_disk_has_room
from ..ports import CollectedFiles, ScriptConsent, ScriptLaunch, ScriptSandbox
from .inputs import read_earlier_result, read_upload
from .kept_folders import KeptFolders
from .lent_folders import missing_folder, withdrawal_text

TERMINATED = 128 + 15  # the exit code after SIGTERM
CRASH = "the node has crashed or was switched off"
NO_VOUCHER = "the buyer has not proved that it belongs to a home whose scripts this node runs"


def _exit_with(script_exit: ScriptExit, lacking: str) -> ScriptExit:
    """Return the exit of a result, which is no success if it is `lacking` files."""
    if not lacking:
        return script_exit
    detail = shortened(f"{script_exit.failure or 'the script has succeeded'}, {LACKS} {lacking}")
    return replace(script_exit, cause="disk" if script_exit.has_succeeded else script_exit.cause, detail=detail)


@dataclass(slots=True)
class ScriptSession:
    """The `WorkSession` of a script. Its units are seconds, and it has no states that a juror could ask for."""

    job: JobId
    order: ScriptOrder
    slots: Callable[[], Sequence[DeviceSlot]]
    consent: ScriptConsent
    sandbox: ScriptSandbox
    records: ContractStore
    folders: KeptFolders
    stop_request: Callable[[], StopRequest]
    make_room: Callable[[], Awaitable[None]]  # Unloads the language models from the job's slots.
    on_result: Callable[[], None]
    is_suspended: bool = False
    _stopping: trio.Event = field(default_factory=trio.Event)

    @property
    def _stored(self) -> StoredScript:
        script = self.records.of(self.job).script
        assert script is not None, "a script's voucher is stored before its contract starts"
        return script

    @property
    def _blobs(self) -> Blobs:
        return self.records.data_for(self.records.of(self.job)).blobs

    def _store(self, **changes: Any) -> None:
        self.records.update(self.job, script=replace(self._stored, **changes))

    def stop(self) -> None:
        self._stopping.set()

    async def work(self, emit: Callable[[BatchDone], Awaitable[None]], units: int = 0) -> WorkDone:
        """Bring the job to its end. Without any units, it is paused or has never started."""
        if self._stored.is_running:
            self._note_interruption(ScriptExit(cause="interrupted", code=limits.KILLED_CODE, detail=CRASH))
        while self._stored.exit is None and not self._stopping.is_set():
            await self._run(emit)
            if self._stored.exit is None:  # If the machine is shutting down, the node hears of it meanwhile.
                with trio.move_on_after(limits.RESTART_DELAY_S):
                    await self._stopping.wait()
        if self._stored.exit is None:
            request = self.stop_request()
            if request.is_pause or not self._stored.starts:
                return WorkDone(units=0, root=bytes(32), losses=b"", result=b"", fault=False, ended=request.reason)
            self._note_exit(ScriptExit(cause="stopped", code=TERMINATED, detail=shortened(request.reason)))
        encoded = await self._stored_result()
        result = read_script_result(encoded)
        return WorkDone(
            units=result.seconds,
            root=sha256(encoded).digest(),
            losses=b"",
            result=encoded,
            fault=True,  # No further claim follows, however many of the contract's seconds are left.
            ended=result.exit.failure,
        )

    async def _run(self, emit: Callable[[BatchDone], Awaitable[None]]) -> None:
        """Start the script once, and store how it has ended."""
        sandbox = self.sandbox
        if not self._stored.starts and (obstacle := self.folders.why_no_room()):
            raise DiskFull(obstacle)
        with trio.CancelScope() as preparation:
            async with plain_nursery() as nursery:
                nursery.start_soon(self._cancel_at_stop, preparation)
                upload = await read_upload(self.order, self._blobs)
                earlier = await read_earlier_result(self._stored.earlier_result, self._blobs)
                await sandbox.unpack(self.job, upload.beside(earlier), self._blobs, earlier, upload.edited_paths)
                await self.make_room()
                nursery.cancel_scope.cancel()
        if self._stopping.is_set():
            return
        launch = self._launch()
        self._store(starts=launch.restarts + 1, is_running=True)
        async with plain_nursery() as nursery:
            nursery.start_soon(self._count_seconds, emit)
            script_exit = await sandbox.run(launch, self._stopping.wait)
            nursery.cancel_scope.cancel()
        await self._store_end(script_exit)

    async def _cancel_at_stop(self, scope: trio.CancelScope) -> None:
        await self._stopping.wait()
        scope.cancel()

    def _launch(self) -> ScriptLaunch:
        """Return the next start, after checking the owner's consent once more."""
        stored = self._stored
        consent = self.consent
        buyer = NodeId(self.records.of(self.job).requester)
        if refusal := consent.why_refused(buyer):
            raise RemoteError(refusal.hint)
        if not consent.is_vouched(buyer, stored.voucher):
            raise RemoteError(NO_VOUCHER)
        lent_folders = consent.lent_folders(buyer, stored.voucher)
        if name := missing_folder(self.order, lent_folders):
            raise RemoteError(withdrawal_text(name))
        time_limit_s = min(self.order.time_limit_s, consent.time_limit_s)
        if time_limit_s < self.order.time_limit_s and not stored.starts:
            self.sandbox.note(self.job, f"this node's owner limits a script to {duration_text(time_limit_s)}")
        if stored.starts:
            self.sandbox.note(self.job, f"restart {stored.starts} of at most {limits.RESTARTS_MAX}")
        return ScriptLaunch(
            job=self.job,
            home=stored.voucher.home,
            order=self.order,
            slots=tuple(self.slots()),
            time_limit_s=max(1.0, time_limit_s - stored.seconds),
            restarts=stored.starts,
            lent_folders={name: lent_folders[name] for name in self.order.lent_names},
        )

    async def _count_seconds(self, emit: Callable[[BatchDone], Awaitable[None]]) -> None:
        """Count and report the running time. Only ticks count, so a suspended script or machine costs nothing."""
        seconds = self._stored.seconds
        try:
            while True:
                step = self._charged(seconds)
                await emit(BatchDone(step=step, epoch=0, metrics_micro=(), step_time_us=0, learning_rate_nano=0))
                for _ in range(limits.TICKS_PER_REPORT):
                    await trio.sleep(limits.TICK_S)
                    seconds += 0 if self.is_suspended else limits.TICK_S
                with suppress(DiskFull):
                    self._store(seconds=seconds)
        finally:
            with suppress(DiskFull):
                self._store(seconds=seconds)

    def _charged(self, seconds: float) -> int:
        return min(self.order.units, max(1, math.ceil(seconds)))

    async def _store_end(self, script_exit: ScriptExit) -> None:
        """Store a script's end, waiting for disk space if necessary, since a lost exit could run it again."""
        if script_exit.cause == "interrupted":
            return await when_disk_has_room(lambda: self._note_interruption(script_exit))
        if script_exit.cause != "stopped":
            return await when_disk_has_room(lambda: self._note_exit(script_exit))
        request = self.stop_request()
        script_exit = replace(script_exit, detail=shortened(request.reason))
        note = self._note_interruption if request.is_pause else self._note_exit
        await when_disk_has_room(lambda: note(script_exit))

    def _note_interruption(self, script_exit: ScriptExit) -> None:
        """End the job after a pause or a crash, unless it may start again."""
        if not self.order.restart:
            self._note_exit(replace(script_exit, detail=shortened(f"{script_exit.detail}; {RESTART_FIX}")))
        elif self._stored.starts > limits.RESTARTS_MAX:
            detail = f"{script_exit.detail}, and the job has had its {limits.RESTARTS_MAX} restarts"
            self._note_exit(replace(script_exit, detail=shortened(detail)))
        else:
            self._store(is_running=False)
            self.sandbox.note(self.job, f"interrupted: {script_exit.detail}")

    def _note_exit(self, script_exit: ScriptExit) -> None:
        self._store(is_running=False, exit=script_exit)
        if script_exit.detail:
            self.sandbox.note(self.job, script_exit.detail)

    async def _stored_result(self) -> bytes:
        """Return the encoded result, after collecting the files and the log unless that is done."""
        if not self._stored.result:
            await self._collect()
            self.on_result()
        self.folders.discard(self.job)
        if (encoded := await self._blobs.read(self._stored.result)) is None:
            raise RemoteError("the script's result is no longer on this node's disk")
        return encoded

    async def _collect(self) -> None:
        stored = self._stored
        assert stored.exit is not None
        blobs = self._blobs
        until_ms = self.records.kept_until_ms()
        collected = await self._collect_files(until_ms)
        log_bytes = self.sandbox.log_bytes(self.job)
        times = self.sandbox.read_log_times(self.job, 0, limits.LOG_TIMES_MAX_BYTES)
        result = ScriptResult(
            exit=_exit_with(stored.exit, collected.lacking),
            files=collected.files,
            log=await blobs.put_result(self._log_pieces(log_bytes), until_ms=until_ms),
            log_bytes=log_bytes,
            log_times=await blobs.put_result([times], until_ms=until_ms) if times else UNSET,
            seconds=self._charged(stored.seconds),
            restarts=stored.starts - 1,
            left_out=collected.left_out,
            archive=collected.archive or UNSET,
            links=collected.links or UNSET,
            environment=self.sandbox.environment(self.job) or self.order.environment,
        )
        cid = await blobs.put_result([codec.encode(result)], until_ms=until_ms)
        record = self.records.of(self.job)
        self.folders.kept.keep(self.job, record, (cid, *result.blobs))
        parties = NodeId(record.requester), NodeId(record.worker)
        script = replace(stored, result=cid, keeps_folder=bool(collected.lacking))
        self.records.open(self.job, *parties, saved=(cid, *result.blobs), script=script)

    async def _collect_files(self, until_ms: int) -> CollectedFiles:
        """Return the script's files, or none if that keeps failing: the log and the exit code are still delivered."""
        sandbox = self.sandbox
        for delay_s in limits.COLLECT_DELAYS_S:
            await trio.sleep(delay_s)
            try:
                return await sandbox.collect(self.job, self._blobs, until_ms=until_ms)
            except (ExecutionFailed, RemoteError) as error:
                lacking = shortened(f"all files ({error})")
        sandbox.note(self.job, f"Left out of the result: {lacking}")
        return CollectedFiles((), (lacking,), lacking)

    def _log_pieces(self, size: int) -> Iterator[bytes]:
        for offset in range(0, size, CHUNK_BYTES):
            yield self.sandbox.read_log(self.job, offset, min(CHUNK_BYTES, size - offset))

    async def _refuse(self, *_: object) -> NoReturn:
        raise ExecutionFailed("a script has no trial and no jurors")

    attempt = repeat = recheck = probes = show = copy = _refuse
