"""Applies the owner's rules to a running node.

A slot that a rule stops takes no new job. After a brief stop its job is frozen where it is, and continues if the stop
is over within FREEZE_MAX_S. Otherwise the job is handed over: the step in progress is dropped, the steps before it are
claimed, and the buyer sells the rest from that checkpoint.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Protocol

import trio

from ...scheduler.node import Node
from ...scheduler.wire.supervision import plain_nursery
from .rules import HoursRule, Rule, StopReason

FREEZE_MAX_S = 30.0  # a longer freeze would make the job late; its buyer does better with another worker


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
        self._last_message = ""

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Enforce the rules while the context is open. All of them are applied once before it is entered."""
        for index, rule in enumerate(self._rules):
            self._stops[index] = rule.check(trio.current_time())
            if isinstance(rule, HoursRule):
                self._node.bidder.seconds_left = rule.seconds_left
        self._apply(quiet=True)
        try:
            async with plain_nursery() as nursery:
                for index in range(len(self._rules)):
                    nursery.start_soon(self._watch, index)
                yield
                nursery.cancel_scope.cancel()
        finally:
            self._freeze(set())

    async def _watch(self, index: int) -> None:
        """Poll one rule. Each rule has its own task, so that a hanging sensor does not delay the others."""
        rule = self._rules[index]
        while True:
            await trio.sleep(rule.interval_s)
            now_s = trio.current_time()
            stops = await trio.to_thread.run_sync(rule.check, now_s) if rule.blocking else rule.check(now_s)
            self._stops[index] = stops
            if self._stopped_at_s or self._node.offers.away or any(self._stops):
                self._apply()

    def _apply(self, *, quiet: bool = False) -> None:
        """Freeze, hand over or resume each slot according to the latest results of the rules.

        This is repeated for as long as any slot is stopped, because a contract may start or resume at any moment.
        """
        node = self._node
        now_s = trio.current_time()
        stops = sorted((stop for rule_stops in self._stops for stop in rule_stops), key=lambda stop: stop.brief)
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
        for name in stop_by_slot.keys() - frozen:
            self._stopped_at_s[name] = now_s - FREEZE_MAX_S  # a job that is being handed over is not frozen again
            if self._slot_control is not None:
                self._slot_control.interrupt(name)
        self._freeze(frozen)
        if not is_leaving:
            node.offers.away = next((stop.why for stop in stops if stop.slot is None), "")
        node.pause({name: stop.why for name, stop in stop_by_slot.items()}, hand_over=stop_by_slot.keys() - frozen)
        message = "; ".join(stop.why for stop in stops)
        if message != self._last_message and not quiet:
            with suppress(OSError):  # a closed terminal must not end a node that is handing its job over
                self._notify(f"paused: {message}" if message else "resumed: the node takes work")
        self._last_message = message

    def _freeze(self, slots: set[str]) -> None:
        thawed = self._frozen - slots
        # A job on several slots continues when any of them is thawed, so the others are frozen again.
        for name in (*thawed, *(slots if thawed else slots - self._frozen)):
            if self._slot_control is not None:
                self._slot_control.suspend(name, name in slots)
        self._frozen = slots
