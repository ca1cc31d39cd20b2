"""Progress reports include the epochs that ended since the previous report."""

from __future__ import annotations

from dataclasses import replace
from types import SimpleNamespace
from typing import Any, cast

import pytest
import trio

from cyxnode.executor.inprocess.simulated import simulated_order
from cyxnode.protocol.envelope import codec
from cyxnode.protocol.errors import PeerUnreachable
from cyxnode.protocol.limits.deal import MOMENTS_MAX
from cyxnode.protocol.limits.shared import GOSSIP_MESSAGE_MAX_BYTES
from cyxnode.protocol.messages.deal import Progress
from cyxnode.protocol.ports.compute import BatchDone
from cyxnode.scheduler.worker.training.progress import ProgressReporter
from cyxnode.simulation.world.clock import VirtualClock


class Buyer:
    """A fake buyer that collects reports, or is unreachable while `away` is set."""

    def __init__(self) -> None:
        self.reports: list[Progress] = []
        self.away = False

    async def request(self, peer: bytes, protocol: str, message: Progress, *, timeout_s: float) -> bytes:
        await trio.lowlevel.checkpoint()
        if self.away:
            raise PeerUnreachable("away")
        self.reports.append(message)
        return b""

    async def deliver(self, peer: bytes, protocol: str, message: Progress, *, within_s: float) -> bytes:
        return await self.request(peer, protocol, message, timeout_s=within_s)


def reports_to(buyer: Buyer) -> ProgressReporter:
    wire = SimpleNamespace(transport=buyer, deliver=buyer.deliver, seal=lambda progress: progress, clock=VirtualClock())
    chain: Any = SimpleNamespace(emit=lambda *_: None, party=SimpleNamespace(wire=wire))
    contract: Any = SimpleNamespace(job=bytes(32), requester=bytes(32), terms=SimpleNamespace(units=1_000))
    return ProgressReporter(chain, contract, simulated_order(1_000)[0])


def work(reports: ProgressReporter, epochs: range) -> None:
    for epoch in epochs:
        batch = BatchDone(4 * epoch + 4, epoch, (100 - epoch,), 1, 1)
        reports.emit(batch)
        reports.emit(replace(batch, validation_micro=(200 - epoch,)))


def validation_by_epoch(progress: Progress) -> list[tuple[int, tuple[int, ...]]]:
    return [(moment.epoch, moment.validation_micro) for moment in progress.moments]


async def test_no_epoch_is_lost_between_reports_or_in_a_failed_send() -> None:
    buyer = Buyer()
    reports = reports_to(buyer)
    work(reports, range(2))
    buyer.away = True
    await reports._send_progress()
    buyer.away = False
    work(reports, range(2, 3))
    reports.emit(BatchDone(13, 3, (5,), 1, 1))
    await reports._send_progress()
    await reports._send_progress()
    first, second = buyer.reports
    assert validation_by_epoch(first) == [(0, (200,)), (1, (199,)), (2, (198,)), (3, ())]
    assert [moment.step for moment in first.moments] == [4, 8, 12, 13]
    assert validation_by_epoch(second) == [(3, ())]


@pytest.mark.parametrize("batch", [BatchDone(1, 0, (), 2**32, 3 * 10**9), BatchDone(-1, 2**40, (), -1, -1)])
async def test_extreme_progress_values_still_give_a_decodable_report(batch: BatchDone) -> None:
    """A learning rate above 2.1 once overflowed the message, so the buyer took its worker for dead."""
    buyer = Buyer()
    reports = reports_to(buyer)
    reports.emit(batch)
    await reports._send_progress()
    (progress,) = buyer.reports
    assert codec.decode(codec.encode(progress), Progress, max_bytes=GOSSIP_MESSAGE_MAX_BYTES) == progress


async def test_epochs_beyond_the_report_limit_are_subsampled() -> None:
    buyer = Buyer()
    reports = reports_to(buyer)
    work(reports, range(3 * MOMENTS_MAX))
    await reports._send_progress()
    epochs = [moment.epoch for moment in cast(Progress, buyer.reports[0]).moments]
    assert MOMENTS_MAX / 2 <= len(epochs) <= MOMENTS_MAX
    assert epochs[0] < MOMENTS_MAX and epochs[-1] == 3 * MOMENTS_MAX - 1


async def test_a_fault_that_is_reported_during_a_send_reaches_the_buyer(autojump_clock) -> None:
    class SlowBuyer(Buyer):
        async def request(self, *arguments, **options) -> bytes:
            await trio.sleep(1)
            return await super().request(*arguments, **options)

    reports = reports_to(buyer := SlowBuyer())
    async with trio.open_nursery() as nursery:
        nursery.start_soon(reports._report_changes)
        reports.report_fault("first")
        await trio.sleep(0.5)
        reports.report_fault("second")
        await trio.sleep(5)
        nursery.cancel_scope.cancel()
    assert [update.reason for update in buyer.reports] == ["first", "second"]
