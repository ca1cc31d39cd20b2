"""A worker's training: on from any state, leaf by leaf, with any of its states again afterwards.

Its generators yield events, and None where they merely show that they are alive, so the same code runs in a process of
its own and in the caller's. A training ends early when it is told to stop, or when the order is at fault; what was done
until then counts.
"""

from __future__ import annotations

import math
import struct
import time
from collections.abc import Collection, Generator

from ...protocol.errors import CyxError, OrderAtFault
from ...protocol.limits.shared import PROGRESS_INTERVAL_MS
from ...protocol.tree import Part, ShownState, leaf_hash
from .checkpoints import Checkpoints, Scratch
from .computation import Attempt, Computation, to_micro
from .events import EpochDone, Event, Leaves, Outcome, Progress
from .model import State
from .replay import Replay, pieces_of, rebuild

LAST_LOOK_S = 20.0  # for held-out examples, once it was told to stop: its deadline may be a minute away


class Trainer:
    """One order at work, with room for `bytes_max` bytes of checkpoints in `file`, or in a temporary one."""

    def __init__(self, computation: Computation, *, bytes_max: int, file: int | None = None) -> None:
        self._computation, self._order = computation, computation.order
        self._scratch = Scratch(bytes_max, file)
        self._leaves: list[bytes] = []
        self.replay: Replay | None = None
        self._stopped = ""
        self._looks_until_s = math.inf
        self._figures: tuple[int, tuple[int, ...]] = -1, ()

    def stop(self, reason: str) -> None:
        """End the training at its next step."""
        self._stopped = reason or "stopped"
        self._looks_until_s = min(self._looks_until_s, time.monotonic() + LAST_LOOK_S)

    def train(self, units: int | None = None) -> Generator[Event | None, None, Outcome]:
        """From the first state to the end, or as far as it goes; only so many `units` if they are given."""
        order, compute = self._order, self._computation
        end = order.steps if units is None else order.first_step + units
        step, state = order.first_step, compute.first
        pace, told = Pace(), _Untold()
        fault, layout = False, compute.layout
        on_cpu = next(iter(state.values())).device.type == "cpu"
        checkpoints = Checkpoints(
            self._scratch, first_step=step, units=end - step, state_bytes=layout.state_bytes, on_cpu=on_cpu
        )
        told.add(self._add_leaf(state))
        while step < end and not self._stopped:
            try:
                attempt = compute.attempt(state, step)
                state = compute.update(state, attempt.tensors, step, spend=step > order.first_step)
            except OrderAtFault as error:
                self._stopped, fault = str(error), True
                state = yield from rebuild(compute, checkpoints, step)
                break
            told.losses.append(attempt.metrics[0])
            step += 1
            if checkpoints.due(step):
                checkpoints.write(step, pieces_of(layout, state))
            told.add(self._add_leaf(state))
            yield from self._tell(step, state, attempt, pace, told)
        checkpoints.end(step, lambda: pieces_of(layout, state))
        yield told.flush()
        figures = yield from self._evaluate(step, state)
        self.replay = Replay(compute, checkpoints, self._leaves)
        weights = compute.deliver(state)
        return Outcome(len(self._leaves) - 1, step, self.replay.root, weights, figures, self._stopped, fault)

    def _add_leaf(self, state: State) -> bytes:
        self._leaves.append(leaf_hash(self._computation.layout.hashes(state)))
        return self._leaves[-1]

    def _tell(
        self, step: int, state: State, attempt: Attempt, pace: Pace, told: _Untold
    ) -> Generator[Event | None, None, None]:
        """What there is to say after `step` steps."""
        compute = self._computation
        epoch = compute.epoch_of(step - 1)
        ended = compute.epoch_of(step) != epoch
        if pace.progress_due() or ended:
            yield Progress(step, epoch, tuple(map(to_micro, attempt.metrics)))
            yield told.flush()
        if ended:
            yield EpochDone(epoch, (yield from self._evaluate(step, state)))

    def _evaluate(self, step: int, state: State) -> Generator[None, None, tuple[int, ...]]:
        """Held-out metrics. No juror looks at them, so they must not cost the work either: where they fail, or are not
        there in time, there are none."""
        if self._figures[0] == step:
            return self._figures[1]
        self._figures, looking = (step, ()), self._computation.evaluate(state)
        while time.monotonic() < self._looks_until_s:
            try:
                next(looking)
            except StopIteration as ended:
                self._figures = step, ended.value
                break
            except CyxError:
                break
            yield
        return self._figures[1]

    def show(self, step: int, parts: Collection[Part], slices: bytes = b"") -> Generator[None, None, ShownState]:
        """See `Replay.show`. Only after `train`."""
        assert self.replay is not None, "nothing is shown before all is done"
        return self.replay.show(step, parts, slices)


class _Untold:
    """Leaves and losses that go out together with the next progress."""

    def __init__(self) -> None:
        self.losses: list[float] = []
        self._first, self._hashes = 0, list[bytes]()

    def add(self, leaf: bytes) -> None:
        self._hashes.append(leaf)

    def flush(self) -> Leaves | None:
        if not self._hashes:
            return None
        leaves = Leaves(self._first, tuple(self._hashes), struct.pack(f"<{len(self.losses)}f", *self.losses))
        self._first += len(self._hashes)
        self._hashes.clear()
        self.losses.clear()
        return leaves


class Pace:
    """When it is time to say something again."""

    def __init__(self) -> None:
        self._reported = float("-inf")

    def progress_due(self) -> bool:
        now = time.monotonic()
        due = now - self._reported >= PROGRESS_INTERVAL_MS / 1000
        self._reported = now if due else self._reported
        return due
