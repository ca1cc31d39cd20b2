"""Runs batches, with several requests in flight at a time.

Each response is stored before the next request is sent, so a restarted gateway resumes where it stopped.
"""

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

from ...common.files import write_atomically
from ...common.frequent_writes import append_line, flush_writes, write_counters
from ...protocol.errors import CyxError, DamagedRecord, ExecutionFailed, LocalError
from ...protocol.units import JobId
from ...scheduler.wire.supervision import plain_nursery, supervised
from ..auth.keys import Key, Keys
from ..files.files import Files, Purpose
from ..files.record_store import RecordStore
from ..limits import BATCH_CONCURRENCY, BATCH_RETRY_DELAYS_S
from .batch import Batch, Line, lines_of
from .internal_request import post_internally

RETRYABLE_STATUSES = (429, 503)


class _ResultLine(msgspec.Struct):
    """The field of a result line that identifies its request."""

    custom_id: str


@dataclass(slots=True)
class BatchRunner:
    """Runs batches in the background by posting their requests to `app`, which does no authentication."""

    app: ASGIApp
    keys: Keys
    nursery: trio.Nursery
    _scopes: dict[str, trio.CancelScope] = field(default_factory=dict)

    def files(self, key: Key) -> Files:
        """Return the key's files."""
        return Files(self.keys.folder_of(key), key.has_quota)

    def batches(self, key: Key) -> RecordStore[Batch]:
        """Return the key's batch records."""
        return RecordStore(self.keys.folder_of(key) / "batches", Batch, "batch_id", key.has_quota)

    def resume(self) -> None:
        """Restart all unfinished batches."""
        for key in self.keys.owners():
            for batch in self.batches(key).all():
                if batch.status in ("in_progress", "cancelling"):
                    self.begin(key, batch)

    def begin(self, key: Key, batch: Batch) -> None:
        """Start running a batch in the background."""
        self._scopes[batch.id] = trio.CancelScope()
        batch_run = _BatchRun(self, key, batch)
        give_up = partial(batch_run.fail, ExecutionFailed("internal error in the gateway; see its log"))
        self.nursery.start_soon(partial(supervised, JobId(b""), self._run, batch_run, on_defect=give_up))

    def cancel(self, key: Key, batch: Batch) -> Batch:
        """Stop sending a batch's requests. Completed responses are kept."""
        if batch.status != "in_progress":
            return batch
        batch = replace(batch, status="cancelling", cancelling_at=int(time.time()))
        self.batches(key).put(batch)
        if batch.id in self._scopes:
            self._scopes[batch.id].cancel()
        return batch

    async def _run(self, batch_run: _BatchRun) -> None:
        batch = batch_run.batch
        try:
            with self._scopes[batch.id] as scope:
                scope.deadline = trio.current_time() + max(0.0, batch.expires_at - time.time())
                if batch.status == "cancelling":
                    scope.cancel()
                await batch_run.answer_all()
            batch_run.finish()
        except CyxError as error:
            batch_run.fail(error)
        finally:
            self._scopes.pop(batch.id, None)


@dataclass(slots=True)
class _BatchRun:
    """The execution of one batch."""

    runner: BatchRunner
    key: Key
    batch: Batch

    async def answer_all(self) -> None:
        """Send every request that has no response yet."""
        files = self.runner.files(self.key)
        completed_ids = set(self._finished_ids("answers"))
        failed_ids = set(self._finished_ids("errors"))
        self._update_counts(len(completed_ids), len(failed_ids))
        semaphore = trio.Semaphore(BATCH_CONCURRENCY)
        async with plain_nursery() as nursery:
            for line in lines_of(files, files.records.get(self.batch.input_file_id)):
                if line.custom_id not in completed_ids and line.custom_id not in failed_ids:
                    await semaphore.acquire()
                    nursery.start_soon(self._answer, line, semaphore)

    async def _answer(self, line: Line, semaphore: trio.Semaphore) -> None:
        for delay_s in (*BATCH_RETRY_DELAYS_S, None):
            status, body, receipt = await post_internally(self.runner.app, self.key, line.url, bytes(line.body))
            if status not in RETRYABLE_STATUSES or delay_s is None:
                break
            await trio.sleep(delay_s)
        name = f"batch_req_{secrets.token_hex(12)}"
        response = {"status_code": status, "request_id": receipt or name, "body": msgspec.Raw(body)}
        answer = {"id": name, "custom_id": line.custom_id, "response": response, "error": None}
        succeeded = status == 200
        append_line(self._path("answers" if succeeded else "errors"), msgspec.json.encode(answer))
        counts = self.batch.request_counts
        self._update_counts(counts.completed + succeeded, counts.failed + (not succeeded))
        semaphore.release()

    def finish(self) -> None:
        """Store the responses and errors as output files, and set the batch's final status."""
        counts = self.batch.request_counts
        now = int(time.time())
        answers = self._store_output("answers", "batch_output")
        errors = self._store_output("errors", "batch_output")
        batch = replace(self.batch, output_file_id=answers, error_file_id=errors)
        if counts.completed + counts.failed == counts.total:
            batch = replace(batch, status="completed", completed_at=now)
        elif self.runner.batches(self.key).get(batch.id).status == "cancelling":
            batch = replace(batch, status="cancelled", cancelled_at=now)
        else:
            batch = replace(batch, status="expired", expired_at=now)
        flush_writes()
        self.runner.batches(self.key).put(batch)
        for kind in ("answers", "errors"):  # Until now, a restart without them would have bought every response again.
            self._path(kind).unlink(missing_ok=True)

    def fail(self, error: CyxError) -> None:
        """Mark the batch as failed with `error`."""
        field = error.field if isinstance(error, LocalError) else None
        entry = {"code": "failed", "message": str(error), "param": field, "line": None, "fix": error.fix}
        errors = {"object": "list", "data": [entry]}
        batch = replace(self.batch, status="failed", failed_at=int(time.time()), errors=errors)
        self.runner.batches(self.key).put(batch)

    def _update_counts(self, completed: int, failed: int) -> None:
        stored = self.runner.batches(self.key).get(self.batch.id)
        self.batch = replace(stored, request_counts=replace(stored.request_counts, completed=completed, failed=failed))
        self.runner.batches(self.key).put(self.batch, write_counters)  # A restart counts the responses again.

    def _finished_ids(self, kind: str) -> Iterator[str]:
        """Yield the custom ids in a result file, after removing an incompletely written last line."""
        path = self._path(kind)
        if not path.exists():
            return
        content = path.read_bytes()
        if not content.endswith(b"\n"):
            content = content[: content.rfind(b"\n") + 1]
            write_atomically(path, content)
        for number, line in enumerate(content.splitlines(), 1):
            try:
                yield msgspec.json.decode(line, type=_ResultLine).custom_id
            except (msgspec.MsgspecError, ValueError) as error:
                fix = "its other lines hold the paid responses; submit the remaining requests as a new batch"
                raise DamagedRecord(f"line {number} of {path}", error, fix=fix) from None

    def _store_output(self, kind: str, purpose: Purpose) -> str | None:
        path = self._path(kind)
        if not path.exists():
            return None
        with path.open("rb") as content:
            file = self.runner.files(self.key).add(f"{self.batch.id}_{kind}.jsonl", purpose, content)
        return file.id

    def _path(self, kind: str) -> Path:
        return self.runner.batches(self.key).folder / f"{self.batch.id}.{kind}"
