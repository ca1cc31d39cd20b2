"""The order of turns and their expected times, as pure functions."""

from __future__ import annotations

from cyxnode.scheduler.worker.queue.turn_order import Demand, ExpectedTime, Ticket, always_working, forecast
from support.market.sale_world import announce

HOUR_MS = 3_600_000


def ticket(home, number, arrival):
    return Ticket(f"{home}{number}", home.encode(), home, arrival, announce(number))


def demand(hours, slots=("gpu0",), slot_count=1):
    return Demand(slots, slot_count, hours * HOUR_MS, ExpectedTime(0))


def hours_of(turns):
    return {job: (turn.start.at_ms / HOUR_MS, turn.end.at_ms / HOUR_MS) for job, turn in turns.items()}


def test_jobs_whose_awards_overtook_each_other_run_in_the_order_of_submission():
    demands = {ticket("ada", number, arrival): demand(1) for arrival, number in enumerate((5, 1, 3, 2, 4))}
    turns = forecast(demands, {}, {"gpu0": ExpectedTime(0)}, always_working)
    assert list(turns) == ["ada1", "ada2", "ada3", "ada4", "ada5"]


def test_work_is_expected_only_in_the_working_hours():
    def midnight_to_eight(at_ms):
        day = (at_ms + 16 * HOUR_MS) // (24 * HOUR_MS)
        return 24 * day * HOUR_MS, (24 * day + 8) * HOUR_MS

    demands = {ticket("ada", 1, 1): demand(10), ticket("ada", 2, 2): demand(1)}
    turns = forecast(demands, {}, {"gpu0": ExpectedTime(6 * HOUR_MS)}, midnight_to_eight)
    assert hours_of(turns) == {"ada1": (6, 32), "ada2": (48, 49)}


def test_a_start_is_unknown_only_if_it_depends_on_the_paused_slot():
    slots = ("gpu0", "gpu1")
    demands = {ticket("ada", 1, 1): demand(1, slots), ticket("bob", 1, 2): demand(1, slots, 2)}
    free_times = {"gpu0": ExpectedTime(24 * HOUR_MS, is_known=False), "gpu1": ExpectedTime(HOUR_MS)}
    turns = forecast(demands, {}, free_times, always_working)
    assert [turn.start.known_ms for turn in turns.values()] == [HOUR_MS, None]
