"""Lets a node stop a worker in the middle of a step, when the machine's owner wants it back.

The node sends SIGNAL. A step only reads the state until its gradient is complete, so it can be dropped between any two
operations, and the steps before it can still be claimed. Replays for jurors are never interrupted.
"""

from __future__ import annotations

import signal
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

# Processes without a handler ignore SIGURG. Windows has none, and no workers that would be sent it.
if sys.platform == "win32":
    SIGNAL = signal.SIGTERM
else:
    SIGNAL = signal.SIGURG
REASON = "the worker's owner paused it"
LONG_STEP_S = 0.2  # longer steps are also checked during the backward pass; hooks would slow shorter ones
HOOKS_MIN = 128  # a larger backward pass is checked at even intervals, since each hook costs as much as a launch


class Interrupted(Exception):
    """Raised inside a step to discard it."""


class Interruption:
    """The process-wide interrupt state. `due` is True if an interrupt was requested and the current step allows it."""

    def __init__(self) -> None:
        self.requested = self.due = self._allowed = False
        self._step_s = LONG_STEP_S  # the first step may be a long one

    @property
    def is_allowed(self) -> bool:
        """Whether the step in progress may be dropped."""
        return self._allowed

    def listen(self) -> None:
        """Install the signal handler. This must be called from the main thread."""
        signal.signal(SIGNAL, self.request)

    def request(self, *_: object) -> None:
        self.requested = True
        self.due = self._allowed

    @contextmanager
    def allowed(self, allowed: bool = True) -> Iterator[None]:
        """Mark the enclosed step as interruptible, so that it may raise Interrupted."""
        start_s = time.monotonic()
        self._allowed = allowed
        self.due = allowed and self.requested
        try:
            yield
        finally:
            self.due = self._allowed = False
            self._step_s = max(time.monotonic() - start_s, 0.99 * self._step_s)  # batches differ in size

    @contextmanager
    def watching_backward(self, root: Any) -> Iterator[None]:
        """Make the backward pass from the autograd node `root` interruptible.

        That pass is a single call into torch, so hooks check between its operations, without affecting results. Python
        handles signals only in the main thread, so the pass runs there instead of in autograd's GPU thread.
        """
        import torch  # the node's own process needs this module and never imports torch

        pending = [root] if self._allowed and self._step_s >= LONG_STEP_S else []
        nodes = dict[Any, None]()
        while pending:
            if (node := pending.pop()) is not None and node not in nodes:
                nodes[node] = None
                pending += [next_node for next_node, _ in node.next_functions]
        for node in list(nodes)[:: max(1, len(nodes) // HOOKS_MIN)]:
            node.register_prehook(self._check)
        with torch.autograd.set_multithreading_enabled(False):
            yield

    def _check(self, _: object) -> None:
        if self.due:
            raise Interrupted


INTERRUPTION = Interruption()
