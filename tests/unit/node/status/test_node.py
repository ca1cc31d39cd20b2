"""What a running node has recorded by the time it answers."""

from __future__ import annotations

import pytest
import trio

from cyxnode.cli.dashboard.text import status_lines
from cyxnode.cli.node.run import _why_no_sales
from cyxnode.node.status import node as observing
from cyxnode.node.status.home import HomeReader
from cyxnode.protocol.contract.instructions import CheckIn
from cyxnode.protocol.contract.money import largest_deposit
from cyxnode.simulation.world.world import BALANCE, open_world
from support.market.laptop_world import open_laptop
from support.market.node_world import PLAN, POOL, add_nodes, sample_request
from support.market.observed_nodes import observed


@pytest.mark.slow
async def test_a_job_that_is_shorter_than_the_save_interval_is_shown_whole(autojump_clock, tmp_path, monkeypatch):
    monkeypatch.setattr(observing, "SAVE_INTERVAL_S", 86_400.0)
    async with open_world(PLAN) as world, observed(world, await add_nodes(world, 6), tmp_path) as observers:
        buyer = world.new_peer("buyer", micro_cyx=BALANCE)
        await world.open_requester(buyer, lambda update: None)
        await buyer.service.submit(sample_request())
        worker = next(one for one in observers if one.node.party.counts["jobs_started"])
        await worker.report()
        (row,) = worker.sync.record.jobs(await worker.sync.account(), "worked", 9)
        assert (row.progress, row.what) == (1, f"training of {row.curve[-1][0]} steps")
        assert row.charts.keys() == {"learning rate", "step time, ms"}


@pytest.mark.slow
async def test_status_follows_a_contract_through_its_instalments(autojump_clock, tmp_path):
    async with open_laptop() as laptop:
        laptop.submit(sample_request(1_200))
        await laptop.reaches("started")
        node = laptop.worker().node
        jurors = [peer.node for peer in laptop.world.peers if peer.node is not node]
        async with observed(laptop.world, [node], tmp_path) as (observer,):

            async def wait_for_status(is_wanted):
                with trio.fail_after(120):
                    while not is_wanted((await observer.report()).contracts.get(job)):  # noqa: ASYNC110
                        await trio.sleep(0.5)
                status = await HomeReader(tmp_path, own={"node0": observer.report}).status()
                return status.jobs[0], "\n".join(status_lines(status))

            (job,) = (await observer.report()).open_jobs
            (contract,) = await laptop.contracts()
            for juror in jurors:
                juror.compute.judge_s = 4.0  # a claim stays open for several polls
            row, text = await wait_for_status(lambda now: now.claim and now.status == "running")
            assert (row.active, row.paid_units, row.claim.jurors) == (True, 0, 3), "it trains on while jurors verify"
            assert row.claim.deposit_micro_cyx == pytest.approx(
                largest_deposit(contract.terms, node.chain.config), abs=1
            )
            assert "0 of 1200 units paid; claim 1 is open for 600 units, with a deposit of" in text

            await wait_for_status(lambda now: now.paid_units)
            await jurors[0].party.ledger.submit(CheckIn(POOL, 0))
            row, text = await wait_for_status(lambda now: now.status == "waiting")
            assert (row.active, row.claim) == (True, None) and row.earned_micro_cyx > 0
            assert "600 of 1200 units paid; the worker waits to claim: " in text and "a jury needs 3" in row.reason

            await jurors[0].party.ledger.submit(CheckIn(POOL, 16_000))
            row, _ = await wait_for_status(lambda now: now.claim and now.claim.jurors)
            assert (row.status, row.reason) == ("verifying", "waiting for the jurors' approvals")
            assert row.waits_for == "the jurors' approvals"
            await wait_for_status(lambda now: now is None)
            await trio.sleep(1)
            row, _ = await wait_for_status(lambda now: True)
            assert (row.status, row.active, row.paid_units, row.reason) == ("paid", False, 1_200, "")
            assert row.earned_micro_cyx == (await node.party.ledger.purse(node.party.me)).balance


async def test_a_node_says_how_many_jurors_it_lacks_and_that_the_chain_is_silent(autojump_clock, tmp_path, monkeypatch):
    async with open_world(PLAN) as world:
        first, *_ = await add_nodes(world, 3)
        await trio.sleep(15)
        async with observed(world, [first], tmp_path) as (observer,):
            (finding,) = (await observer.report()).findings
            assert finding.text == "No job can be sold: 3 other nodes must be online as jurors, and 1 is missing."
            assert await _why_no_sales(first) == f"{finding.text} {finding.fix}", "`run` and `up` say the same"
            await add_nodes(world, 1)
            await trio.sleep(15)
            assert not await _why_no_sales(first)
            assert [one.code for one in (await observer.report()).findings] == ["no_announcements"]
            monkeypatch.setattr(observing.EarningsSync, "update", lambda *_: trio.Event().wait())
            await trio.sleep(30)
            assert [one.code for one in (await observer.report()).findings] == ["chain"]
