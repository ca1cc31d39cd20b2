"""A running node says what it earned, also while it was down, and why it has no work."""

from __future__ import annotations

from functools import partial
from types import SimpleNamespace

import pytest
import trio

from cyxnode.node.earnings_log import report_earnings, report_enough_jurors
from cyxnode.node.status.record import EarningsRecord
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.units import format_cyx
from cyxnode.simulation.world.world import BALANCE, open_world
from support.market.node_world import PLAN, add_nodes, sample_request
from support.market.observed_nodes import observed


@pytest.mark.slow
async def test_missed_earnings_and_the_reason_for_idling_are_logged_once(autojump_clock, tmp_path, monkeypatch):
    monkeypatch.setattr("cyxnode.node.earnings_log.IDLE_REPORT_S", 8.0)
    monkeypatch.setattr("cyxnode.node.status.node.SYNC_INTERVAL_S", 1.0)
    async with open_world(PLAN) as world:
        nodes = await add_nodes(world, 6)
        buyer = world.new_peer("buyer", micro_cyx=BALANCE)
        await world.open_requester(buyer, lambda update: None)
        await buyer.service.submit(sample_request())
        worker = next(node for node in nodes if node.party.counts["jobs_started"])
        balances = {node: (await node.party.ledger.purse(node.party.me)).balance for node in nodes}
        juror = next(node for node in nodes if node is not worker and balances[node])
        for node, how, home in ((worker, "working", "a"), (juror, "judging", "b")):
            (tmp_path / home).mkdir()
            paid = format_cyx(balances[node])
            lines = []
            for seconds in (1, 30):  # the second time is a restart
                async with observed(world, [node], tmp_path / home) as (observer,):
                    with trio.move_on_after(seconds):
                        await report_earnings(observer, lines.append)
            assert lines[0].startswith(f"earned {paid} CYX by {how}; ") and lines[0].endswith(f"{paid} in total")
            assert [line[:24] for line in lines[1:]] == ["no work: Outbid on 1 job"] * (node is juror)


@pytest.mark.parametrize("error", [OverflowError("a defect"), LocalError("the disk is full", field="data dir")])
async def test_a_failing_record_is_reported_and_does_not_stop_the_node(autojump_clock, tmp_path, monkeypatch, error):
    def fail(*_):
        raise error

    monkeypatch.setattr(EarningsRecord, "queue", fail)
    async with open_world(PLAN) as world, observed(world, await add_nodes(world, 1), tmp_path) as (observer,):
        assert (await observer.report()).findings[-1].code == "record"
        monkeypatch.undo()
        await observer.synced.wait()
        assert "record" not in [one.code for one in (await observer.report()).findings]


@pytest.mark.parametrize(("contracts", "expected"), [({}, ["no work: Outbid."]), ({b"job": None}, [])])
async def test_a_worker_whose_claim_is_being_verified_is_not_idle(autojump_clock, contracts, expected):
    observer = SimpleNamespace(
        earnings=None,
        node=SimpleNamespace(leaser=SimpleNamespace(busy=False), worker=SimpleNamespace(runs=contracts)),
        synced=SimpleNamespace(wait=partial(trio.sleep, 10)),
        read_jurors=trio.lowlevel.checkpoint,
        slots=trio.lowlevel.checkpoint,
        findings=lambda slots: [SimpleNamespace(code="outbid", text="Outbid.", fix="")],
    )
    lines = []
    with trio.move_on_after(600):
        await report_earnings(observer, lines.append)
    assert lines == expected


async def test_a_warning_about_missing_jurors_is_retracted_once(autojump_clock, tmp_path, monkeypatch):
    monkeypatch.setattr("cyxnode.node.earnings_log.IDLE_REPORT_S", 8.0)
    lines = []
    async with open_world(PLAN) as world:
        first, *_ = await add_nodes(world, 3)
        async with observed(world, [first], tmp_path) as (observer,), trio.open_nursery() as nursery:
            nursery.start_soon(report_earnings, observer, lines.append)
            nursery.start_soon(report_enough_jurors, observer, lines.append)
            await trio.sleep(35)
            assert [line[:27] for line in lines] == ["no work: No job can be sold"]
            await add_nodes(world, 1)
            await trio.sleep(35)
            assert sum(line.startswith("Jobs can be sold now") for line in lines) == 1
            nursery.cancel_scope.cancel()
