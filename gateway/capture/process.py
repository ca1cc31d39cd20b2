"""Starts the capture process of a run, and forwards calls to it."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, cast

import trio

from ...client.requester.result import Result
from ...common.message_files import read_message, write_message
from ...prepare.spec import GraphSpec, JobSpec
from ...protocol.causes import cause_of, cause_of_exit
from ...protocol.errors import ExecutionFailed, LocalError
from ...scheduler.buyer.request import JobRequest
from ..limits import FINETUNING_CAPTURE_TIMEOUT_S, GRAPH_CAPTURE_TIMEOUT_S, PREVIEW_STOP_TIMEOUT_S
from .messages import CapturedRun, CaptureTask, Reply
from .progress import IMPORTING, INTERRUPT_FILE, LOADING_TOKENIZER, PROGRESS_FILE, read_progress

_LOG_FILE = "stderr"


class CaptureProcess:
    """Runs a `ModelService` in a subprocess. `folder` is its scratch space, and `on_note` gets its warnings."""

    def __init__(self, folder: Path, on_note: Callable[[str], None]) -> None:
        self._folder = folder.absolute()
        self._on_note = on_note
        self._process: trio.Process | None = None
        self._owes_reply = False
        self._previewed_model = ""

    async def capture(self, task: CaptureTask) -> CapturedRun:
        """Capture a job in a new process, which holds the model until `close`. Raises LocalError."""
        await self.close()
        is_graph = isinstance(task.spec, GraphSpec)
        timeout_s = GRAPH_CAPTURE_TIMEOUT_S if is_graph else FINETUNING_CAPTURE_TIMEOUT_S
        cause = f"it took more than {timeout_s:.0f} s"
        try:
            with trio.move_on_after(timeout_s):
                await self._start(is_graph=is_graph)
                return cast(CapturedRun, await self.call("capture", task))
        except (ExecutionFailed, OSError) as error:
            cause = str(error)
        await self.close()
        if is_graph:
            fix = "make model or data smaller, or pack the job with `cyxnode submit train JOB --pack FILE`"
            raise LocalError(f"could not be prepared: {cause}", field="model_definition", fix=fix)
        raise LocalError(f"could not be prepared: {cause}", field="model", fix="check model and data, and try again")

    async def preview(self, task: CaptureTask) -> dict[str, Any]:
        """Check a fine-tuning's data in a process that stays for the next preview. Raises LocalError.

        Cancelling this only asks the process to stop, because a new one would have to import PyTorch again.
        """
        try:
            await self._finish_abandoned_call(task)
            if self._process is None or self._process.returncode is not None:
                await self.close()
                await self._start(is_graph=False)
            for name in (PROGRESS_FILE, INTERRUPT_FILE):
                (self._folder / name).unlink(missing_ok=True)
            self._previewed_model = task.spec.value("model")
            return cast(dict[str, Any], await self.call("preview", task))
        except trio.Cancelled:
            with suppress(OSError):
                (self._folder / INTERRUPT_FILE).touch()
            raise
        except (ExecutionFailed, OSError) as error:
            await self.close()
            raise LocalError(f"the preview failed: {error}", fix="check model and data, and try again") from None

    async def call_once(self, method: str, spec: JobSpec, *arguments: object) -> Any:
        """Make one call about a job's data in a new process, and end that process. Raises LocalError."""
        cause = f"it took more than {GRAPH_CAPTURE_TIMEOUT_S:.0f} s"
        try:
            with trio.move_on_after(GRAPH_CAPTURE_TIMEOUT_S):
                await self._start(is_graph=True)
                return await self.call(method, spec, *arguments)
        except (ExecutionFailed, OSError) as error:
            cause = str(error)
        finally:
            await self.close()
        field = "dataset_uri" if isinstance(spec, GraphSpec) else "data"
        raise LocalError(f"could not be read: {cause}", field=field, fix="check the data, or make it smaller")

    def progress(self) -> dict[str, Any]:
        """Return the `phase` of the current call, and the `report` so far of a preview."""
        return {} if (self._folder / INTERRUPT_FILE).exists() else read_progress(self._folder)

    async def _finish_abandoned_call(self, task: CaptureTask) -> None:
        """Discard the reply to a cancelled preview. A slow process is killed, unless `task` needs what it loads."""
        has_same_model = task.spec.value("model") == self._previewed_model
        useful_phases = (IMPORTING, LOADING_TOKENIZER) if has_same_model else (IMPORTING,)
        while self._owes_reply:
            assert self._process is not None and self._process.stdout is not None
            phase = read_progress(self._folder).get("phase", IMPORTING)
            with trio.move_on_after(PREVIEW_STOP_TIMEOUT_S) as timeout:
                self._owes_reply = not await self._process.stdout.receive_some()
            if self._owes_reply and not (timeout.cancelled_caught and phase in useful_phases):
                await self.close()

    async def call(self, method: str, *arguments: object) -> Any:
        """Call a method of the service. Raises its error, or ExecutionFailed if the process dies."""
        try:
            reply = await self._exchange((method, *arguments))
        except OSError as error:
            raise ExecutionFailed(f"the gateway's disk cannot hold the job: {cause_of(error)}") from None
        for note in reply.notes:
            self._on_note(note)
        if reply.error is not None:
            raise reply.error
        return reply.value

    async def close(self) -> None:
        """End the process, and delete its files."""
        if (process := self._process) is not None:
            self._process = None
            self._owes_reply = False
            process.kill()
            with trio.CancelScope(shield=True):
                await process.wait()
                assert process.stdio is not None
                await process.stdio.aclose()
        shutil.rmtree(self._folder, ignore_errors=True)

    async def _start(self, *, is_graph: bool) -> None:
        self._folder.mkdir(parents=True, exist_ok=True, mode=0o700)
        environment = {**os.environ, "TMPDIR": str(self._folder)}
        if is_graph:  # It sees no stored dataset, and leaves nothing behind.
            environment |= {"CYXNODE_HOME": str(self._folder), "CUDA_VISIBLE_DEVICES": ""}
        with (self._folder / _LOG_FILE).open("wb") as log:
            self._process = await trio.lowlevel.open_process(
                (sys.executable, "-s", "-P", "-m", f"{__package__}.child", str(self._folder)),
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                cwd=self._folder if is_graph else None,
                env=environment,
            )

    async def _exchange(self, call: tuple[Any, ...]) -> Reply:
        process = self._process
        assert process is not None and process.stdio is not None
        await trio.to_thread.run_sync(write_message, call, self._folder)
        with suppress(trio.BrokenResourceError):  # The exit is reported below.
            await process.stdio.send_all(b"\n")
        self._owes_reply = True
        if not await process.stdio.receive_some():
            status = await process.wait()
            raise ExecutionFailed(cause_of_exit(status, await trio.Path(self._folder / _LOG_FILE).read_bytes()))
        self._owes_reply = False
        return cast(Reply, await trio.to_thread.run_sync(read_message, self._folder))


class ForwardedRounds:
    """Implements the driver's `Rounds` by the capture process. The driver calls it from a worker thread."""

    def __init__(self, process: CaptureProcess, captured: CapturedRun) -> None:
        self.rounds = captured.rounds
        self.jobs = captured.rounds * len(captured.first_round)
        self.first_round = captured.first_round
        self._process = process

    def initial_metrics(self) -> Mapping[str, float]:
        return cast(Mapping[str, float], self._call("initial_metrics"))

    def combine(self, round_index: int, results: Sequence[Result], is_last: bool) -> Mapping[str, float]:
        return cast(Mapping[str, float], self._call("combine", round_index, results, is_last))

    def next_round(self, round_index: int) -> list[JobRequest]:
        return cast(list[JobRequest], self._call("next_round", round_index))

    def weights(self) -> bytes:
        return bytes(self._call("weights"))

    def _call(self, method: str, *arguments: object) -> Any:
        return trio.from_thread.run(self._process.call, "call_rounds", method, *arguments)
