"""The worker's completion report: its figures, and its retries while the buyer is away."""

from __future__ import annotations

from itertools import pairwise
from types import SimpleNamespace

import pytest
import trio

from cyxnode.protocol.errors import PeerUnreachable
from cyxnode.scheduler.wire.protocols import UPDATE
from cyxnode.scheduler.worker.training.metering import WorkMeter
from support.market.deal_world import open_deals


@pytest.mark.parametrize(
    ("kind", "readings", "ppm"),
    [("cuda", [1.0, None, 0.5], 750_000), ("cuda", [None] * 3, None), ("cpu", [1.0] * 3, None)],
)
async def test_gpu_utilization_is_the_mean_of_what_could_be_read(autojump_clock, kind, readings, ppm):
    slot = SimpleNamespace(kind=kind, utilization=None)
    meter = WorkMeter(lambda: [slot])
    async with trio.open_nursery() as nursery:
        nursery.start_soon(meter.run)
        await trio.sleep(0.5)
        for slot.utilization in readings:
            await trio.sleep(1)
        nursery.cancel_scope.cancel()
    report = meter.report(None, None, {"loss": 5, "\n": 1})
    assert (report.compute_time_ms, report.gpu_utilization_ppm, report.final_metrics_micro) == (3_500, ppm, {"loss": 5})


@pytest.mark.parametrize(("failures", "gaps", "queued"), [(99, [1, 2, 4, 8, 16], 1), (2, [1, 2], 0)])
async def test_the_report_is_retried_on_schedule_and_then_queued(autojump_clock, monkeypatch, failures, gaps, queued):
    async with open_deals() as world:
        party = world["worker"].node.party
        tries = []
        request = party.wire.transport.request

        async def failing(peer, protocol, raw, *, timeout_s):
            if protocol == UPDATE and deal.job not in world["worker"].node.worker.runs:
                tries.append(trio.current_time())
                if len(tries) <= failures:
                    raise PeerUnreachable("away")
            return await request(peer, protocol, raw, timeout_s=timeout_s)

        monkeypatch.setattr(party.wire.transport, "request", failing)
        deal = await world.start()
        await trio.sleep(120)
        assert [later - earlier for earlier, later in pairwise(tries)] == pytest.approx(gaps)
        assert party.counts["reports_queued"] == len(world["worker"].reached("report queued")) == queued
