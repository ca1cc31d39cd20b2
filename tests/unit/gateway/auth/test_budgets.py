"""Tests the total and daily budgets of API keys, and the gateway's own budget."""

from __future__ import annotations

import os
import time
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from cyxnode.gateway.auth.budgets import DAY_S, Budgets
from cyxnode.gateway.auth.gate import ANONYMOUS_KEY
from cyxnode.gateway.auth.keys import Key, Keys
from cyxnode.gateway.refusals import Refused
from cyxnode.protocol.units import MicroCyx

CYX = 1_000_000


def opened(keys: Keys, name: str = "laptop", budget: int = 0, per_day: int = 0) -> Key:
    key = keys.authenticate(keys.add(name, budget=MicroCyx(budget), per_day=MicroCyx(per_day)))
    assert key is not None
    return key


async def why_not(budgets: Budgets, key: Key, most: int = 1) -> str:
    """Return the status and message with which a reservation is refused, or '' if it succeeds."""
    try:
        async with budgets.reserve(key, most):
            return ""
    except Refused as refused:
        return f"{refused.status} {refused}"


async def test_a_budget_ends_and_a_restart_does_not_renew_it(tmp_path: Path) -> None:
    keys = Keys(tmp_path)
    key = opened(keys, budget=5 * CYX)
    for amount in 5 * CYX - 1, 1:
        assert not await why_not(Budgets(keys), key)
        Budgets(keys).spend(key, MicroCyx(amount))
    assert "402 api_key: laptop has nothing left of its 5.000000 CYX" in await why_not(Budgets(keys), key)
    assert Budgets(Keys(tmp_path)).spent(key) == (5 * CYX, 5 * CYX)


async def test_each_day_has_a_budget_of_its_own(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    keys = Keys(tmp_path)
    now = 20_000 * DAY_S
    budgets = Budgets(keys)
    key = opened(keys, budget=3 * CYX, per_day=2 * CYX)
    monkeypatch.setattr(time, "time", lambda: now)
    budgets.spend(key, MicroCyx(2 * CYX))
    refused = await why_not(budgets, key)
    assert "nothing left of its 2.000000 CYX a day" in refused and "after midnight UTC" in refused
    now += DAY_S
    assert not await why_not(budgets, key) and budgets.spent(key) == (2 * CYX, 0)
    budgets.spend(key, MicroCyx(CYX))
    assert "nothing left of its 3.000000 CYX" in await why_not(budgets, key)


async def test_the_gateway_has_a_budget_for_all_keys_together(tmp_path: Path) -> None:
    keys = Keys(tmp_path)
    budgets = Budgets(keys, MicroCyx(3 * CYX))
    laptop = opened(keys)
    phone = opened(keys, "phone")
    for key in laptop, phone, ANONYMOUS_KEY:
        assert not await why_not(budgets, key)
        budgets.spend(key, MicroCyx(CYX))
    for key in laptop, phone, ANONYMOUS_KEY:
        refused = await why_not(budgets, key)
        assert "this gateway has nothing left of its 3.000000 CYX a day" in refused and "--daily-budget" in refused
    assert (budgets.spent(laptop).total, budgets.spent(budgets.gateway_account).total) == (CYX, 3 * CYX)


async def test_concurrent_requests_spend_no_more_than_sequential_ones(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    keys = Keys(tmp_path)
    refused = list[Refused]()
    budgets = Budgets(keys)
    key = opened(keys, budget=100)

    async def answer() -> None:
        try:
            async with budgets.reserve(key, 60):
                await trio.sleep(1)
                budgets.spend(key, MicroCyx(30))
        except Refused as error:
            refused.append(error)

    async with trio.open_nursery() as nursery:
        for _ in range(8):
            nursery.start_soon(answer)
    assert budgets.spent(key).total == 120, "what begins within the budget is finished, and nothing else"
    assert [error.status for error in refused] == [402] * 4


async def test_a_jobs_maximum_cost_is_reserved_until_it_ends(tmp_path: Path) -> None:
    keys = Keys(tmp_path)
    budgets = Budgets(keys, MicroCyx(200))
    key = opened(keys, budget=100)
    budgets.owe(key, "job", 100)
    assert "wait for its jobs" in await why_not(Budgets(Keys(tmp_path)), key), "a restart has forgotten it"
    assert budgets.remaining(ANONYMOUS_KEY) == 100
    for _ in range(2):
        budgets.settle(key, "job", MicroCyx(40))
    assert (budgets.spent(key).total, budgets.remaining(key), budgets.remaining(ANONYMOUS_KEY)) == (40, 60, 160)


async def test_a_key_that_is_removed_spends_nothing_more(tmp_path: Path) -> None:
    keys = Keys(tmp_path)
    budgets = Budgets(keys)
    key = opened(keys, budget=5)
    budgets.spend(key, MicroCyx(4))
    keys.folder_of(key).mkdir()
    keys.remove("laptop")
    budgets.spend(key, MicroCyx(1))
    assert "401" in await why_not(budgets, key)
    assert sorted(os.listdir(tmp_path)) == ["FORMAT", "all.spent"] and budgets.spent(budgets.gateway_account).total == 5
