"""An honest worker is paid however long its states take to replay and to upload. Virtual time."""

import pytest
import trio
from msgspec.structs import replace as altered

import deal_world
from cyxnode.executor.inprocess.costs import Hardware
from cyxnode.executor.inprocess.simulated import SimulatedCompute
from cyxnode.protocol.contract.footprint import upload_s
from cyxnode.protocol.evidence.ranking import GRACE_MS
from cyxnode.protocol.order import encode_order
from cyxnode.protocol.ports.compute import Order
from cyxnode.simulation.workloads import CPU_WORKLOADS, workload_wish

MBIT = 125_000
RESNET18 = CPU_WORKLOADS["resnet18"]  # a state of 134 MB, and a second for each step


def machine(**hardware):
    return SimulatedCompute(hardware=Hardware(mflop_per_s={"float32": 5_000}, **hardware))


async def trained(monkeypatch, steps, worker, bid_mbit, workload=RESNET18, gpu_jurors=0):
    """Seconds from the start to the payment, and how many jurors computed."""
    wish = workload_wish(workload, steps)
    monkeypatch.setattr(deal_world, "PRICE", 20_000 * steps)
    monkeypatch.setattr(deal_world, "FEE", wish.fee)
    work_s = steps * workload.step_mflop // 5_000
    slots = 5 * (work_s + upload_s("train", RESNET18.state_mb, bid_mbit * MBIT)) + GRACE_MS // 400
    jurors = {f"juror{number}": machine() for number in range(7)}
    for number in range(gpu_jurors):
        jurors[f"juror{number}"] = SimulatedCompute(hardware=Hardware("cuda", {"float32": 1_000_000}))
    async with deal_world.open_deals(7, worker=worker, **jurors) as world:
        began, order = trio.current_time(), Order(encode_order(wish.order), wish.blobs)
        job, _ = await world.deal(units=steps, slots=slots, order=order)
        await world.ended(job, within_s=3_600)
        assert deal_world.gains(world, "worker") == (18_000 * steps,)
        return trio.current_time() - began, sum(juror.judged for juror in jurors.values())


@pytest.mark.parametrize(("disk_mb", "replayed_max"), [(100_000, 0.03), (4_100, 0.25)], ids=["roomy", "smallest"])
async def test_half_an_hour_of_a_resnet18_is_paid(disk_mb, replayed_max, monkeypatch, autojump_clock):
    """With the smallest disk that bids, one state takes minutes to rebuild."""
    worker = machine(disk_mb=disk_mb, uplink_bytes_per_s=100 * MBIT)
    _, jurors = await trained(monkeypatch, 1_800, worker, 100)
    assert jurors == 3 and 0 < worker.replayed_s <= replayed_max * 1_800


@pytest.mark.parametrize("bid_mbit", [10, 20, 1_000], ids=["stated", "default", "overstated"])
async def test_a_worker_with_an_uplink_of_10_mbit_is_paid(bid_mbit, monkeypatch, autojump_clock):
    """Also if it has bid for a faster line. It calls no further jurors onto its line."""
    worker = machine(uplink_bytes_per_s=10 * MBIT)
    took_s, jurors = await trained(monkeypatch, 60, worker, bid_mbit)
    assert jurors == 3 and 700 < took_s < 1_000


async def test_a_cpu_juror_is_not_replaced_because_a_gpu_has_answered_sooner(monkeypatch, autojump_clock):
    """It would have computed for nothing. A step takes it ten seconds here."""
    _, jurors = await trained(monkeypatch, 20, machine(), 1_000, altered(RESNET18, step_mflop=50_000), gpu_jurors=4)
    assert jurors == 3
