"""The invariants about money hold when a worker is cut off for minutes, and fail when a buyer forgets that worker."""

from __future__ import annotations

from dataclasses import replace

import pytest
import trio

from cyxnode.scheduler.chronicle.account import Account
from cyxnode.simulation.accounts import check_accounts
from cyxnode.simulation.laws import LIMITS_HOLD, REPORTS_ARE_TRUE, Auditor
from cyxnode.simulation.world.desk import MarketJob
from cyxnode.simulation.world.world import BALANCE, open_world
from node_world import PLAN, add_nodes, wish

pytestmark = [pytest.mark.slow, pytest.mark.long]


@pytest.mark.parametrize("forgets", [False, True], ids=["as it is", "counting only the last contract"])
async def test_a_worker_that_is_cut_off_and_paid_counts(autojump_clock, monkeypatch, forgets):
    if forgets:
        started = Account.started.fget
        monkeypatch.setattr(Account, "started", property(lambda account: started(account)[-1:]))
        allowance = Account.allowance
        monkeypatch.setattr(Account, "allowance", lambda _, limits, fee: allowance(Account(), limits, fee))
    async with open_world(PLAN) as world:
        await add_nodes(world, 6)
        world.requesters.append(buyer := world.new_peer("buyer", micro_cyx=BALANCE))
        auditor = Auditor(world, await world.ledger(buyer.key).config())
        await world.open_requester(buyer, lambda news: None)
        await trio.sleep(5)

        async def cut_off():
            await trio.sleep(20)
            world.network.stall(auditor.open_contracts[0].worker, 520)

        world.nursery.start_soon(cut_off)
        job = replace(wish(6_000), budget=7_000_000)
        result = await buyer.service.submit(job)
        while auditor.open_contracts:  # noqa: ASYNC110
            await trio.sleep(10)
        await check_accounts(auditor, [MarketJob(0, "buyer", 0, {}, (*auditor.contracts,), result, limits=job.limits)])
    assert result.result is not None
    assert {one.number for one in auditor.violations} == ({REPORTS_ARE_TRUE, LIMITS_HOLD} if forgets else set())
