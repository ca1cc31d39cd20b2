"""Applies the owner's rules to a running node.

A slot that a rule stops takes no new job. After a brief stop its job is frozen where it is, and continues if the stop
is over within FREEZE_MAX_S. Otherwise the job is paused: the step in progress is dropped, a checkpoint is saved, and
the job's process ends. It continues when no rule stops its slot any more.

A high temperature, a power peak or an unplugged cable often passes quickly, so these are the brief stops. The other
rules pause the job immediately.

A pause waits for the running operation, and for kernels already queued on a GPU. After a pause for `--max-memory`, work
resumes 10 % below the limit.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Protocol

import trio

from ...common.ticks import next_tick
from ...scheduler.node import Node
from ...scheduler.wire.supervision import plain_nursery
from .rules import HoursRule, Rule, StopReason

FREEZE_MAX_S = 30.0  # a frozen job keeps the device's memory


class SlotControl(Protocol):
    """Suspends and interrupts the processes of a slot. `NodeCompute` implements it."""

    def suspend(self, slot: str, suspended: bool) -> None: ...
    def interrupt(self, slot: str) -> None: ...


class RuleEnforcer:
    """Polls the owner's rules, and pauses or resumes the node's slots accordingly.

    `slot_control` is None if jobs do not run in processes, as in a simulation. `notify` receives a message for the
    owner at each change.
    """

    def __init__(
        self, node: Node, slot_control: SlotControl | None, rules: Sequence[Rule], notify: Callable[[str], None]
    ) -> None:
        self._node = node
        self._slot_control = slot_control
        self._rules = rules
        self._notify = notify
        self._stops: list[list[StopReason]] = [[] for _ in rules]
        self._stopped_at_s = dict[str, float]()  # When each stopped slot was stopped.
        self._frozen = set[str]()
        self._release_reasons = set[str]()
        self._last_message = ""

    @asynccontextmanager
    async def running(self) -> AsyncIterator[RuleEnforcer]:
        """Enforce the rules while the context is open. All of them are applied once before it is entered."""
        for index, rule in enumerate(self._rules):
            self._stops[index] = rule.check(trio.current_time())
            if isinstance(rule, HoursRule):
                self._node.quoter.seconds_left = rule.seconds_left
                self._node.queue.working_period = rule.working_period
        self._node.queue.resumes_at_ms = self._resumes_at_ms
        self._node.kind_context.pause_occasions = lambda: [rule.occasion for rule in self._rules if rule.occasion]
        self._apply(quiet=True)
        try:
            async with plain_nursery() as nursery:
                for index in range(len(self._rules)):
                    nursery.start_soon(self._watch, index)
                yield self
                nursery.cancel_scope.cancel()
        finally:
            self._freeze(set())

    async def release_device(self, reason: str) -> None:
        """Pause all slots until `reclaim_device`, and return when the processes of all contracts have ended."""
        self._release_reasons.add(reason)
        self._apply()
        await self._node.worker.wait_until_released()

    def reclaim_device(self, reason: str) -> None:
        """End the pause that `release_device` began with this reason."""
        self._release_reasons.discard(reason)
        self._apply()

    def _current_stops(self) -> list[StopReason]:
        """Return all reasons to stop work, the brief ones last."""
        stops = [stop for rule_stops in self._stops for stop in rule_stops]
        stops += map(StopReason, sorted(self._release_reasons))
        return sorted(stops, key=lambda stop: stop.brief)

    def _resumes_at_ms(self, slot: str) -> int | None:
        """Return the Unix time at which a slot's pause ends, or None if one of its reasons has no known end."""
        ends_ms = [stop.until_ms for stop in self._current_stops() if stop.slot in (None, slot)]
        return max(ends_ms) if ends_ms and all(ends_ms) else None

    async def _watch(self, index: int) -> None:
        """Poll one rule. Each rule has its own task, so that a hanging sensor does not delay the others."""
        rule = self._rules[index]
        while True:
            await (trio.sleep if rule.blocking else next_tick)(rule.interval_s)  # A sensor needs whole intervals.
            now_s = trio.current_time()
            stops = await trio.to_thread.run_sync(rule.check, now_s) if rule.blocking else rule.check(now_s)
            self._stops[index] = stops
            if self._last_message or self._node.offers.away or any(self._stops):
                self._apply()

    def _apply(self, *, quiet: bool = False) -> None:
        """Freeze, pause or resume each slot according to the latest results of the rules.

        This is repeated for as long as any slot is stopped, because a contract may start or resume at any moment.
        """
        node = self._node
        now_s = trio.current_time()
        stops = self._current_stops()
        message = "; ".join(stop.why for stop in stops)
        node.finish_begun_jobs(next((stop.why for stop in stops if stop.after_job), ""))
        if any(run.unpaid.state != "refused" for run in node.worker.runs.values()):
            stops = [stop for stop in stops if not stop.after_job]
        names = [slot.name for slot in node.compute.slots]
        stop_by_slot = {name: stop for stop in reversed(stops) for name in names if stop.slot in (None, name)}
        self._stopped_at_s = {name: self._stopped_at_s.get(name, now_s) for name in stop_by_slot}
        is_leaving = node.registrar.retired
        ending = node.worker.ending_slots()
        frozen = {
            name
            for name, stop in stop_by_slot.items()
            if stop.brief and now_s - self._stopped_at_s[name] < FREEZE_MAX_S and not is_leaving and name not in ending
        }
        released = stop_by_slot.keys() - frozen
        for name in released:
            self._stopped_at_s[name] = now_s - FREEZE_MAX_S  # a job that is being paused is not frozen again
        needs_owner = {name for name, stop in stop_by_slot.items() if stop.needs_owner}
        node.pause({name: stop.why for name, stop in stop_by_slot.items()}, hand_over=released, needs_owner=needs_owner)
        for name in node.worker.slots_in_use():
            if self._slot_control is not None and (is_leaving or name in released):
                self._slot_control.interrupt(name)
        self._freeze(frozen)
        if message != self._last_message and not quiet:
            with suppress(OSError):  # a closed terminal must not end a node that has open contracts
                self._notify(f"paused: {message}" if message else "resumed: the node takes work")
        self._last_message = message

    def _freeze(self, slots: set[str]) -> None:
        thawed = self._frozen - slots
        # A job on several slots continues when any of them is thawed, so the others are frozen again.
        for name in (*thawed, *(slots if thawed else slots - self._frozen)):
            if self._slot_control is not None:
                self._slot_control.suspend(name, name in slots)
            for service in self._node.kind_services.values():
                service.suspend(name, name in slots)
        self._frozen = slots
