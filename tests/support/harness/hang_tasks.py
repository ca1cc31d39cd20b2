"""Describes the threads and trio tasks of this process, and cancels a trio run that hangs."""

import gc
import sys
import threading
import traceback
from collections.abc import Iterator
from textwrap import indent

import outcome
import trio
from trio._core._run import Runner
from trio.lowlevel import Task

# The frames of these packages are the same in every test, and would fill a screen.
RUNNER_PACKAGES = ("_pytest.", "execnet.", "pluggy.", "xdist.", "__channelexec__")


def thread_stacks() -> Iterator[str]:
    """Yield the stack of every thread but the calling one."""
    names = {thread.ident: thread.name for thread in threading.enumerate()}
    for thread_id, innermost_frame in sys._current_frames().items():
        if thread_id != threading.get_ident():
            frames = reversed(list(traceback.walk_stack(innermost_frame)))
            yield f"Thread {names.get(thread_id, thread_id)}:\n{_format(frames)}"


def task_trees() -> Iterator[str]:
    """Yield the task tree of every trio run, in any thread. Trio's public functions see only the caller's run."""
    for runner in gc.get_referrers(Runner):
        if type(runner) is Runner and runner.tasks and runner.init_task:
            yield f"Trio run:\n{_task_tree(runner.init_task)}"


def cancel_run(error: BaseException) -> None:
    """Cancel the main task of the current trio run, and raise `error` in each task that waits for a thread.

    Such a task ignores cancellation until its thread returns, which may be never. The thread is abandoned.
    """
    root_task = trio.lowlevel.current_root_task()
    root_task.child_nurseries[-1].cancel_scope.cancel()  # the innermost nursery holds the main task
    for task in _family(root_task):
        frames = [frame for frame, _line in task.iter_await_frames()]
        is_waiting = task._next_send_fn is None
        if is_waiting and len(frames) >= 3 and frames[-3].f_code.co_name == "to_thread_run_sync":
            # The two frames below it are those of `wait_task_rescheduled`.
            frames[-3].f_locals["task_register"][0] = None  # as trio does to abandon a thread
            trio.lowlevel.reschedule(task, outcome.Error(error))


def _children(task: Task) -> list[Task]:
    return [child for nursery in task.child_nurseries for child in nursery.child_tasks]


def _family(task: Task) -> list[Task]:
    return [task, *(member for child in _children(task) for member in _family(child))]


def _task_tree(task: Task) -> str:
    subtrees = "".join(sorted(map(_task_tree, _children(task))))
    return indent(f"Task {task.name}:\n{_format(task.iter_await_frames())}{subtrees}", "  ")


def _format(frames) -> str:
    own_frames = (pair for pair in frames if not pair[0].f_globals.get("__name__", "").startswith(RUNNER_PACKAGES))
    return "".join(traceback.StackSummary.extract(own_frames).format())
