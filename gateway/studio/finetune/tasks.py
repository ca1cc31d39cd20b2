"""Runs the slow work behind a form in the background, while the form polls by repeating its request.

Equal requests share one task. So a reloaded page finds its task again, and a restarted gateway simply starts it anew.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Generic, TypeVar

import trio

from ....protocol.bounded_dict import BoundedDict
from ....protocol.errors import CyxError, LocalError
from ....protocol.units import JobId
from ....scheduler.wire.supervision import supervised
from ...limits import FORM_IDLE_S, FORM_TASKS_MAX
from ...runs.stored import KeyRuns

Result = TypeVar("Result")
_FORMS_PER_TASK_MAX = 16


@dataclass(slots=True)
class Task(Generic[Result]):
    """The state of one piece of work. The work may replace `progress` with a function that describes it."""

    result: Result | None = None
    error: LocalError | None = None
    progress: Callable[[], dict[str, Any]] = dict
    forms: BoundedDict[str, None] = field(default_factory=lambda: BoundedDict(_FORMS_PER_TASK_MAX))
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)

    def fail(self, error: CyxError) -> None:
        self.error = error if isinstance(error, LocalError) else LocalError(str(error), fix="try again")


class Tasks(Generic[Result]):
    """The recent tasks of each key, by their inputs."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self._nursery = nursery
        self._by_key = defaultdict[str, dict[str, Task[Result]]](dict)

    def results(self, runs: KeyRuns) -> list[Result]:
        return [task.result for task in self._by_key[str(runs.folder)].values() if task.result is not None]

    def abandon(self, runs: KeyRuns, form: str, *, but: object) -> None:
        """Cancel a form's unfinished tasks for other inputs than `but`, unless another form waits for them."""
        tasks = self._by_key[str(runs.folder)]
        for name in tasks.keys() - {json.dumps(but, sort_keys=True)}:
            task = tasks[name]
            task.forms.pop(form, None)
            if not task.forms and task.result is None:
                tasks.pop(name).scope.cancel()

    def poll(
        self, runs: KeyRuns, form: str, inputs: object, work: Callable[[Task[Result]], Awaitable[Result]]
    ) -> Task[Result]:
        """Return the task for `inputs`, and start `work` if there is none.

        `form` identifies the caller. It abandons its earlier task.
        A failed task is tried again for a form that has not asked for it yet.
        """
        tasks = self._by_key[str(runs.folder)]
        name = json.dumps(inputs, sort_keys=True)
        task = tasks.pop(name, None)
        self.abandon(runs, form, but=inputs)
        if len(tasks) >= FORM_TASKS_MAX:
            tasks.pop(next(iter(tasks))).scope.cancel()
        if task is not None and task.error is not None and form not in task.forms:
            task.scope.cancel()
        if task is None or task.scope.cancel_called:
            task = Task() if task is None else Task(forms=task.forms)
            self._nursery.start_soon(self._keep, tasks, name, task, work)
        tasks[name] = task
        task.forms[form] = None
        task.scope.deadline = trio.current_time() + FORM_IDLE_S
        return task

    async def _keep(
        self,
        tasks: dict[str, Task[Result]],
        name: str,
        task: Task[Result],
        work: Callable[[Task[Result]], Awaitable[Result]],
    ) -> None:
        async def compute() -> None:
            try:
                task.result = await work(task)
            except CyxError as error:
                task.fail(error)

        with task.scope:
            give_up = partial(task.fail, LocalError("internal error in the gateway", fix="see its log"))
            await supervised(JobId(b""), compute, on_defect=give_up)
            await trio.sleep_forever()
        if tasks.get(name) is task:
            del tasks[name]
