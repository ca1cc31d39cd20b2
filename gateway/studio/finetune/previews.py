"""Previews fine-tuning data in subprocesses that keep their tokenizer, so that the next file is shown immediately."""

from __future__ import annotations

import tempfile
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import trio

from ....prepare.spec import FinetuneSpec
from ...capture.messages import CaptureTask
from ...capture.process import CaptureProcess
from ...limits import FORM_IDLE_S, PREVIEW_PROCESSES_MAX
from ...runs.sources import check_sources, with_local_paths
from ...runs.stored import KeyRuns
from ..wording import without_flags
from .objects import (
    FailedTask,
    PreviewState,
    ReadyPreview,
    WorkingTask,
)
from .settings import setting_error
from .tasks import Task, Tasks

PREVIEW_SETTINGS = (
    "model",
    "revision",
    "adapter",
    "chat_template",
    "system",
    "data",
    "columns",
    "skip_invalid",
    "max_length",
    "objective",
)
Report = dict[str, Any]


class Previews:
    """The previews of all keys."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self._nursery = nursery
        self._tasks = Tasks[Report](nursery)
        self._limiter = trio.CapacityLimiter(PREVIEW_PROCESSES_MAX)
        self._idle = dict[CaptureProcess, trio.CancelScope]()

    def poll(self, runs: KeyRuns, form: str, spec: FinetuneSpec) -> PreviewState:
        """Return the state of a preview. Without data, it only loads the tokenizer. Raises LocalError."""
        spec = FinetuneSpec(**{name: getattr(spec, name) for name in PREVIEW_SETTINGS})
        spec.check_complete(["data"])
        check_sources(spec, runs)
        task = self._tasks.poll(runs, form, spec.given(), partial(self._preview, runs, spec))
        if task.error is not None:
            return FailedTask(error=setting_error(runs.public_error(task.error, spec.given())))
        state = task.progress() if task.result is None else {"report": task.result}
        report = state.get("report", {})
        for problem in (*report.get("problems", ()), *report.get("problem_groups", ())):
            problem.update({name: runs.without_paths(text) for name, text in problem.items() if isinstance(text, str)})
            problem["fix"] = without_flags(problem["fix"])
        if "notes" in report:
            report["notes"] = list(map(without_flags, report["notes"]))
        return msgspec.convert(state, WorkingTask) if task.result is None else msgspec.convert(state, ReadyPreview)

    async def _preview(self, runs: KeyRuns, spec: FinetuneSpec, task: Task[Report]) -> Report:
        local_spec = await trio.to_thread.run_sync(with_local_paths, spec, runs)
        async with self._limiter:
            process, lifetime = self._idle.popitem() if self._idle else self._new_process()
            lifetime.deadline = float("inf")
            task.progress = process.progress
            try:
                return await process.preview(CaptureTask(local_spec, is_owner=runs.key.sees_all))
            finally:
                task.progress = dict
                lifetime.deadline = trio.current_time() + FORM_IDLE_S
                self._idle[process] = lifetime

    def _new_process(self) -> tuple[CaptureProcess, trio.CancelScope]:
        """Return a process that ends with the returned scope, or with the gateway."""
        folder = tempfile.TemporaryDirectory(prefix="cyxnode-preview-", ignore_cleanup_errors=True)
        process = CaptureProcess(Path(folder.name, "process"), lambda note: None)
        lifetime = trio.CancelScope()

        async def keep() -> None:
            with folder, lifetime:
                try:
                    await trio.sleep_forever()
                finally:
                    self._idle.pop(process, None)
                    await process.close()

        self._nursery.start_soon(keep)
        return process, lifetime
