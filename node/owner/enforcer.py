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


class Brakes(Protocol):
    """What stops the processes of a slot; see `NodeCompute`."""

    def suspend(self, slot: str, suspended: bool) -> None: ...
    def interrupt(self, slot: str) -> None: ...


class RuleEnforcer:
    """`brakes` is None where work runs in no process. `say` tells the owner of each change."""

    def __init__(self, node: Node, brakes: Brakes | None, rules: Sequence[Rule], say: Callable[[str], None]) -> None:
        self._node = node
        self._brakes = brakes
        self._rules = rules
        self._say = say
        self._stops: list[list[StopReason]] = [[] for _ in rules]
        self._since_s = dict[str, float]()  # by slot that is stopped
        self._frozen = set[str]()
        self._said = ""

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Entered once every rule has been checked and applied."""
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
        """Each rule by itself, so that a sensor that hangs delays no other."""
        rule = self._rules[index]
        while True:
            await trio.sleep(rule.interval_s)
            now_s = trio.current_time()
            stops = await trio.to_thread.run_sync(rule.check, now_s) if rule.blocking else rule.check(now_s)
            self._stops[index] = stops
            if self._since_s or self._node.offers.away or any(self._stops):
                self._apply()

    def _apply(self, *, quiet: bool = False) -> None:
        """Repeated while anything is stopped: a contract may start or resume at any moment."""
        node = self._node
        now_s = trio.current_time()
        stops = sorted((stop for each in self._stops for stop in each), key=lambda stop: stop.brief)
        names = [slot.name for slot in node.compute.slots]
        first = {name: stop for stop in reversed(stops) for name in names if stop.slot in (None, name)}
        self._since_s = {name: self._since_s.get(name, now_s) for name in first}
        is_leaving = node.registrar.retired
        ending = node.worker.ending_slots()
        frozen = {
            name
            for name, stop in first.items()
            if stop.brief and now_s - self._since_s[name] < FREEZE_MAX_S and not is_leaving and name not in ending
        }
        for name in first.keys() - frozen:
            self._since_s[name] = now_s - FREEZE_MAX_S  # a job that is being handed over is not frozen again
            if self._brakes is not None:
                self._brakes.interrupt(name)
        self._freeze(frozen)
        if not is_leaving:
            node.offers.away = next((stop.why for stop in stops if stop.slot is None), "")
        node.pause({name: stop.why for name, stop in first.items()}, hand_over=first.keys() - frozen)
        said = "; ".join(stop.why for stop in stops)
        if said != self._said and not quiet:
            with suppress(OSError):  # a closed terminal must not end a node that is handing its job over
                self._say(f"paused: {said}" if said else "resumed: the node takes work")
        self._said = said

    def _freeze(self, slots: set[str]) -> None:
        thawed = self._frozen - slots
        # A job on several slots continues when any of them is thawed, so the others are frozen again.
        for name in (*thawed, *(slots if thawed else slots - self._frozen)):
            if self._brakes is not None:
                self._brakes.suspend(name, name in slots)
        self._frozen = slots
