"""Works through batches, some requests side by side. Each answer is on the disk before the next request is sent, so a
gateway that begins anew goes on where the last one ended."""

from __future__ import annotations

import secrets
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

import msgspec
import trio
from msgspec.structs import replace
from starlette.types import ASGIApp

from ...protocol.errors import CyxError, ExecutionFailed, LocalError
from ...protocol.units import JobId
from ...scheduler.wire.supervision import plain_nursery, supervised
from ..auth.keys import Key, Keys
from ..files.files import Files, Purpose
from ..files.record_store import RecordStore
from ..limits import BATCH_AGAIN_S, BATCH_SIDE_BY_SIDE
from .batch import Batch, Line, lines_of
from .internal_request import ask

AGAIN = (429, 503)  # what another time may bring


class _Answered(msgspec.Struct):
    """What is read of a line that is done."""

    custom_id: str


@dataclass(slots=True)
class BatchRunner:
    """`app` answers requests that are already authenticated."""

    app: ASGIApp
    keys: Keys
    nursery: trio.Nursery
    _scopes: dict[str, trio.CancelScope] = field(default_factory=dict)

    def files(self, key: Key) -> Files:
        """Of one key."""
        return Files(self.keys.folder_of(key))

    def batches(self, key: Key) -> RecordStore[Batch]:
        """Of one key."""
        return RecordStore(self.keys.folder_of(key) / "batches", Batch, "batch_id")

    def resume(self) -> None:
        """Go on with all that has not ended."""
        for key in self.keys.owners():
            for batch in self.batches(key).all():
                if batch.status in ("in_progress", "cancelling"):
                    self.begin(key, batch)

    def begin(self, key: Key, batch: Batch) -> None:
        """Work through it in the background."""
        self._scopes[batch.id] = trio.CancelScope()
        work = _Work(self, key, batch)
        give_up = partial(work.fail, ExecutionFailed("internal error in the gateway; see its log"))
        self.nursery.start_soon(partial(supervised, JobId(b""), self._lead, work, on_defect=give_up))

    def cancel(self, key: Key, batch: Batch) -> Batch:
        """Send no further request of it. What is answered stays."""
        if batch.status != "in_progress":
            return batch
        batch = replace(batch, status="cancelling", cancelling_at=int(time.time()))
        self.batches(key).put(batch)
        if batch.id in self._scopes:
            self._scopes[batch.id].cancel()
        return batch

    async def _lead(self, work: _Work) -> None:
        batch = work.batch
        try:
            with self._scopes[batch.id] as scope:
                scope.deadline = trio.current_time() + max(0.0, batch.expires_at - time.time())
                if batch.status == "cancelling":
                    scope.cancel()
                await work.answer_all()
            work.finish()
        except CyxError as error:
            work.fail(error)
        finally:
            self._scopes.pop(batch.id, None)


@dataclass(slots=True)
class _Work:
    """One batch."""

    clerk: BatchRunner
    key: Key
    batch: Batch

    async def answer_all(self) -> None:
        """All requests that have no answer yet."""
        files = self.clerk.files(self.key)
        done = set(self._done("answers")), set(self._done("errors"))
        self._count(len(done[0]), len(done[1]))
        places = trio.Semaphore(BATCH_SIDE_BY_SIDE)
        async with plain_nursery() as nursery:
            for line in lines_of(files, files.records.get(self.batch.input_file_id)):
                if line.custom_id not in done[0] and line.custom_id not in done[1]:
                    await places.acquire()
                    nursery.start_soon(self._answer, line, places)

    async def _answer(self, line: Line, places: trio.Semaphore) -> None:
        for delay_s in (*BATCH_AGAIN_S, None):
            status, body, receipt = await ask(self.clerk.app, self.key, line.url, bytes(line.body))
            if status not in AGAIN or delay_s is None:
                break
            await trio.sleep(delay_s)
        name = f"batch_req_{secrets.token_hex(12)}"
        response = {"status_code": status, "request_id": receipt or name, "body": msgspec.Raw(body)}
        answer = {"id": name, "custom_id": line.custom_id, "response": response, "error": None}
        well = status == 200
        with self._path("answers" if well else "errors").open("ab") as file:
            file.write(msgspec.json.encode(answer) + b"\n")
        counts = self.batch.request_counts
        self._count(counts.completed + well, counts.failed + (not well))
        places.release()

    def finish(self) -> None:
        """Make files of what came."""
        counts = self.batch.request_counts
        now = int(time.time())
        answers = self._filed("answers", "batch_output")
        errors = self._filed("errors", "batch_output")
        batch = replace(self.batch, output_file_id=answers, error_file_id=errors)
        if counts.completed + counts.failed == counts.total:
            batch = replace(batch, status="completed", completed_at=now)
        elif self.clerk.batches(self.key).get(batch.id).status == "cancelling":
            batch = replace(batch, status="cancelled", cancelled_at=now)
        else:
            batch = replace(batch, status="expired", expired_at=now)
        self.clerk.batches(self.key).put(batch)

    def fail(self, error: CyxError) -> None:
        """It cannot go on."""
        field = error.field if isinstance(error, LocalError) else None
        told = {"object": "list", "data": [{"code": "failed", "message": str(error), "param": field, "line": None}]}
        batch = replace(self.batch, status="failed", failed_at=int(time.time()), errors=told)
        self.clerk.batches(self.key).put(batch)

    def _count(self, completed: int, failed: int) -> None:
        now = self.clerk.batches(self.key).get(self.batch.id)
        self.batch = replace(now, request_counts=replace(now.request_counts, completed=completed, failed=failed))
        self.clerk.batches(self.key).put(self.batch)

    def _done(self, kind: str) -> Iterator[str]:
        """Names of the requests that are answered. A last line that was not written whole is none."""
        path = self._path(kind)
        if not path.exists():
            return
        whole = path.read_bytes()
        if not whole.endswith(b"\n"):
            whole = whole[: whole.rfind(b"\n") + 1]
            path.write_bytes(whole)
        yield from (msgspec.json.decode(line, type=_Answered).custom_id for line in whole.splitlines())

    def _filed(self, kind: str, purpose: Purpose) -> str | None:
        path = self._path(kind)
        if not path.exists():
            return None
        with path.open("rb") as content:
            file = self.clerk.files(self.key).add(f"{self.batch.id}_{kind}.jsonl", purpose, content)
        path.unlink()
        return file.id

    def _path(self, kind: str) -> Path:
        return self.clerk.batches(self.key).folder / f"{self.batch.id}.{kind}"
