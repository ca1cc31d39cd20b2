"""The pure rules for the order in which jobs get a slot, and for the times at which they are expected to."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass

from ....protocol.messages.trade import Announce
from ....protocol.units import JobId, NodeId

WorkingPeriod = Callable[[int], tuple[float, float]]
"""Returns the beginning and the end of the working hours that contain or follow a time. All are in Unix ms."""
PERIODS_MAX = 400  # A forecast ignores the breaks after this many working periods.


def always_working(at_ms: int) -> tuple[float, float]:
    return 0, math.inf


@dataclass(slots=True, eq=False)
class Ticket:
    """A job's place in the queue."""

    job: JobId
    buyer: NodeId
    home: str
    arrival: int  # A counter that grows with each ticket.
    announce: Announce | None = None  # None for a job that has begun to compute.
    work_ms: int = 0  # The time for which the bid expects the job to hold its slots.
    had_turn: bool = False  # Such a job goes first, and does not use up another turn of its home.
    memory_mb: int = 0  # The memory that a job needs to continue.
    is_brief: bool = False  # The job needs the slots only for a claim, so others let it in between their instalments.
    is_for_models: bool = False  # An evaluation, which has no contract: see `model_turns.py`.
    is_almost_ready: Callable[[], bool] = bool  # Whether the job is about to wait for its turn, so that none passes it.


def in_submission_order(tickets: Iterable[Ticket]) -> list[Ticket]:
    """Sort tickets by arrival, but those of one buyer by contract number, since awards can overtake each other."""
    by_arrival = sorted(tickets, key=lambda ticket: ticket.arrival)
    by_buyer = defaultdict[NodeId, list[Ticket]](list)
    for ticket in sorted(by_arrival, key=lambda ticket: ticket.announce.number if ticket.announce else 0):
        if not ticket.is_for_models:
            by_buyer[ticket.buyer].append(ticket)
    return [ticket if ticket.is_for_models else by_buyer[ticket.buyer].pop(0) for ticket in by_arrival]


class TurnOrder:
    """Removes tickets in the order of their turns. `last_turns` has the number of each home's latest turn."""

    def __init__(self, tickets: Iterable[Ticket], last_turns: Mapping[str, int]) -> None:
        self._last_turns = dict(last_turns)
        self._interrupted = list[Ticket]()
        self._by_home = defaultdict[str, list[Ticket]](list)
        for ticket in in_submission_order(tickets):
            (self._interrupted if ticket.had_turn else self._by_home[ticket.home]).append(ticket)
        self._interrupted.sort(key=lambda ticket: (ticket.announce is not None, not ticket.is_brief))

    def pop(self, is_ready: Callable[[Ticket], bool]) -> Ticket | None:
        """Remove an interrupted job, or else the oldest ready job of the home that was served longest ago."""
        homes = sorted(self._by_home, key=lambda home: self._last_turns.get(home, 0))
        for tickets in (self._interrupted, *(self._by_home[home] for home in homes)):
            if (ticket := next(filter(is_ready, tickets), None)) is not None:
                tickets.remove(ticket)
                return ticket
        return None

    def count_turn(self, ticket: Ticket) -> None:
        """Move a ticket's home behind all others."""
        if not ticket.had_turn:
            self._last_turns[ticket.home] = 1 + max(self._last_turns.values(), default=0)


@dataclass(frozen=True, slots=True, order=True)
class ExpectedTime:
    """A Unix time. One that is not known is a guess, which serves only to compare bids."""

    at_ms: int
    is_known: bool = True

    @property
    def known_ms(self) -> int | None:
        return self.at_ms if self.is_known else None


@dataclass(frozen=True, slots=True)
class Demand:
    """What a waiting job needs: `slot_count` of the named slots for `work_ms`, once its data is there."""

    slots: Sequence[str]
    slot_count: int
    work_ms: int
    ready: ExpectedTime
    is_work_known: bool = True  # False if `work_ms` is only a limit.


@dataclass(frozen=True, slots=True)
class ExpectedTurn:
    """The forecast for one job. The next job to get a slot has position 1."""

    position: int
    start: ExpectedTime
    end: ExpectedTime
    slots: tuple[str, ...] = ()


def after_work(
    start: ExpectedTime, work_ms: int, working_period: WorkingPeriod, is_work_known: bool = True
) -> ExpectedTime:
    """Return when work ends that proceeds only in working hours. Without any work, that is when it could begin."""
    at_ms = start.at_ms
    for _ in range(PERIODS_MAX):
        begin_ms, end_ms = working_period(at_ms)
        at_ms = int(max(at_ms, begin_ms))
        if at_ms + work_ms <= end_ms:
            break
        work_ms -= int(end_ms) - at_ms
        at_ms = int(end_ms)
    return ExpectedTime(at_ms + work_ms, start.is_known and is_work_known)


def forecast(
    demands: Mapping[Ticket, Demand],
    last_turns: Mapping[str, int],
    free_times: Mapping[str, ExpectedTime],
    working_period: WorkingPeriod,
) -> dict[JobId, ExpectedTurn]:
    """Play through the turns of all jobs, given when each slot becomes free. Jobs that lack slots are left out."""
    free_times = dict(free_times)
    remaining = {ticket: demand for ticket, demand in demands.items() if len(demand.slots) >= demand.slot_count}
    usable_slots = {name for demand in remaining.values() for name in demand.slots}
    order = TurnOrder(remaining, last_turns)
    turns = dict[JobId, ExpectedTurn]()
    now_ms = 0

    def is_ready(ticket: Ticket) -> bool:
        return demands[ticket].ready.at_ms <= now_ms

    while remaining:
        now_ms = max(now_ms, min(free_times[name].at_ms for name in usable_slots))
        if (ticket := order.pop(is_ready)) is None:
            now_ms = min(demand.ready.at_ms for demand in remaining.values())
            continue
        order.count_turn(ticket)
        demand = remaining.pop(ticket)
        names = sorted(demand.slots, key=free_times.__getitem__)[: demand.slot_count]
        conditions = [demand.ready, *(free_times[name] for name in names)]
        earliest = ExpectedTime(max(conditions).at_ms, all(condition.is_known for condition in conditions))
        start = after_work(earliest, 0, working_period)
        end = after_work(start, demand.work_ms, working_period, demand.is_work_known)
        free_times.update(dict.fromkeys(names, end))
        turns[ticket.job] = ExpectedTurn(len(turns) + 1, start, end, tuple(names))
    return turns
