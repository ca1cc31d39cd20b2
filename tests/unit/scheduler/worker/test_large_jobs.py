"""Bids for jobs of real sizes: memory, disk, uplink, GPUs, and the pool that an order belongs to."""

from dataclasses import replace

import pytest
import trio
from msgspec.structs import replace as altered

from contract_model.chain import CYX
from cyxnode.executor.inprocess.costs import Hardware
from cyxnode.executor.inprocess.simulated import SimulatedCompute, SimulatedWork, simulated_order
from cyxnode.ledger.journal import MemoryJournal
from cyxnode.protocol.contract.accounts import Purse
from cyxnode.protocol.evidence.ranking import counts, longest_ms, size_of
from cyxnode.protocol.messages.trade import Bid, Reason
from cyxnode.protocol.order import encode_order, order_hash
from cyxnode.protocol.pool_ids import pool_id
from cyxnode.protocol.ports.compute import Order, TrialResult
from cyxnode.scheduler.contract.events import Declined
from cyxnode.scheduler.worker.bidding.quoting import Offer, objection, quote, too_slow
from cyxnode.scheduler.worker.bidding.throughput import Throughput
from cyxnode.simulation.workloads import CPU_WORKLOADS, GPU_WORKLOADS, workload_request
from cyxnode.simulation.world.clock import VirtualClock
from support.market.sale_world import TRAIN, UNITS, announce, assert_fits, sale, situation, world

MBIT = 125_000
BF16 = pool_id("bf16")
BF16_LARGE = pool_id("bf16-large")
CPU = Offer(frozenset({"train", "predict"}), 8_000, 100_000, "", 5_000, 20_000)
GPU = replace(
    CPU, device="cuda", memory_mb=40_000, host_memory_mb=16_000, mflop_per_s=5_000_000, rate_micro_per_s=400_000
)
RICH = Purse(bytes(32), 10**12, 10**12, 0, 10**12, 0, 0, 0, 1)
RESNET18 = {"units": 60, "work_mflop": 300_000, "state_mb": 134}  # a minute on a CPU core


def answer(offer, **job):
    announcement = announce(**{"price_limit": 10**10, "cost_limit": 10**11} | job)
    response = quote(bytes(32), announcement, offer, situation(RICH, RICH))
    assert not isinstance(response, Bid) or counts(announcement, response), "the buyer would drop this bid"
    return response if isinstance(response, Bid) else (Reason(response.reason), response.hint)


@pytest.mark.parametrize("data_mb", [8_000, 68_720])
def test_data_counts_as_disk_and_its_fetch_is_paid(data_mb):
    job = {"data_mb": data_mb, "work_mflop": 500_000}
    bid = answer(CPU, **job)
    assert (bid.work_ms, bid.price) == (1_000 * (100 + data_mb // 100), 20_000 * (100 + data_mb // 100))
    needed = f"{data_mb + 36} MB of disk are needed, {data_mb} MB are free"
    assert answer(replace(CPU, disk_mb=data_mb), **job) == (Reason.DISK, needed)


def test_a_bid_needs_disk_space_for_the_minimum_number_of_checkpoints():
    small = replace(CPU, disk_mb=3_000)
    assert answer(small, **RESNET18) == (Reason.DISK, "4825 MB of disk are needed, 3000 MB are free")
    assert isinstance(answer(small, **RESNET18 | {"units": 10}), Bid)
    assert isinstance(answer(small, **RESNET18, kind="predict"), Bid)


def test_a_gpu_bids_by_its_own_memory_and_needs_ram_for_one_state():
    assert answer(GPU, memory_mb=40_001) == (Reason.GPU_MEMORY, "40001 MB of GPU memory are needed, 40000 MB are free")
    assert answer(GPU, memory_mb=40_000).starts_in_ms == 15_000
    assert answer(replace(GPU, host_memory_mb=100), **RESNET18)[0] is Reason.MEMORY


@pytest.mark.parametrize(("mbit", "upload_s"), [(10, 1_393), (40, 348), (1_000, 13)])
def test_a_bid_includes_the_upload_in_its_time_and_not_in_its_price(mbit, upload_s):
    bid = answer(replace(CPU, uplink_bytes_per_s=mbit * MBIT), **RESNET18)
    assert (bid.work_ms, bid.price) == (1_000 * (60 + upload_s), 1_200_000)


def test_a_node_whose_uplink_cannot_carry_the_states_declines():
    response = answer(replace(CPU, uplink_bytes_per_s=2 * MBIT), **RESNET18)
    assert response == (
        Reason.SLOW_UPLINK,
        "this node's uplink of 2 Mbit/s needs 6968 s to upload the checkpoints, and the limit is 5400 s",
    )


def test_a_gpu_bids_small_steps_at_the_speed_of_its_kernel_launches_and_learns_nothing_from_them():
    digits = {"units": 100_000, "work_mflop": 1_000_000}
    assert answer(GPU, **digits).work_ms == 100_000

    async def learnt():
        throughput = Throughput(MemoryJournal(), VirtualClock(), 5_000_000, "cuda")
        throughput.observe_job(announce(**digits), 100_000, 100_000)
        return throughput.mflop_per_s

    assert trio.run(learnt) == 5_000_000


def test_a_gpu_bids_the_launches_that_experts_leave_to_the_host_and_a_cpu_does_not():
    job = {"units": 100, "work_mflop": 50_000_000, "pool": BF16}
    assert answer(GPU, **job).work_ms == 10_000
    bid = answer(GPU, host_launches=20_000, **job)
    assert (bid.work_ms, bid.price) == (40_000, 16 * CYX)
    assert answer(CPU, host_launches=20_000, **job) == answer(CPU, **job)


def test_in_a_large_pool_no_bid_may_take_as_long_as_a_cpu_would():
    job = {"units": 10_000, "work_mflop": 9 * 10**9}  # half an hour on a GPU
    assert longest_ms(announce(**job, pool=BF16_LARGE)) == 100 * 3_600_000 == longest_ms(announce(**job)) // 50


def test_a_small_state_cannot_be_announced_as_sliced_to_save_fees():
    assert size_of(announce(state_mb=65)).fee(CYX, 1) < size_of(announce(state_mb=60)).fee(CYX, 1)
    assert "only 60.0 MB" in objection(announce(state_mb=65), TrialResult(1, 60_000_000, 0, ""))
    assert not objection(announce(state_mb=65), TrialResult(1, 64_000_001, 0, ""))


async def test_each_precision_and_device_has_a_throughput_of_its_own(autojump_clock):
    journal = MemoryJournal()
    clock = VirtualClock()
    throughput = Throughput(journal, clock, 1_000)
    throughput.measured(4_000)
    assert throughput.current("bf16") == 4_000, "until it is measured"
    throughput.measured(2_000, "bf16")
    throughput.observe_job(announce(pool=BF16), UNITS, 100_000)  # 1,000 MFLOP a second
    reloaded = Throughput(journal, clock, 1_000)
    assert (reloaded.current("float32"), reloaded.current("bf16"), reloaded.baseline("bf16")) == (4_000, 1_500, 2_000)
    assert Throughput(journal, clock, 1_000, "cuda").current("float32") == 1_000


@pytest.mark.parametrize(
    ("changes", "work_mflop"), [({"mixed_precision": "bf16"}, 100_000), ({}, 300_001 * UNITS)], ids=["bf16", "large"]
)
async def test_a_worker_declines_an_order_that_belongs_to_another_pool(changes, work_mflop, autojump_clock):
    order = encode_order(altered(simulated_order(UNITS, data=TRAIN)[0], **changes))
    job = announce(
        spec_hash=order_hash(order), work_mflop=work_mflop, price_limit=400 * CYX, cost_limit=400 * CYX, min_jury=0
    )
    async with world() as market:
        seller = await market.seller(stake=1_000 * CYX)
        buyer = await market.buyer()
        job_sale, events = sale(buyer, job, order)
        with trio.move_on_after(5):
            await job_sale.run()
        assert "it declined: the order belongs to a different pool" in next(
            n.hint for _, n in events if isinstance(n, Declined)
        )
        assert not seller.compute.opened and seller.quoter.ignored["train"].nodes(seller.bidder.now_ms())


@pytest.mark.parametrize("name", [*CPU_WORKLOADS, *GPU_WORKLOADS])
@pytest.mark.parametrize("steps", [1, 100, 10_000])
async def test_an_honest_workload_is_neither_understated_nor_overstated(name, steps, autojump_clock):
    job_request = workload_request((CPU_WORKLOADS | GPU_WORKLOADS)[name], steps)
    hardware = Hardware("cuda", {"float32": 10**6, "bf16": 10**6})
    attempt = await SimulatedWork(
        SimulatedCompute(hardware=hardware), Order(encode_order(job_request.order), job_request.blobs)
    ).attempt()
    assert_fits(job_request, attempt)


@pytest.mark.parametrize("step_mflop", [48_931, 20_000])
def test_a_fast_gpu_is_not_too_slow_for_the_launches_of_a_deep_model(step_mflop):
    job = {"units": 1_500, "work_mflop": 1_500 * step_mflop}  # SmolLM2-135M launches 5,833 kernels in up to 257 ms
    assert too_slow(announce(**job), answer(GPU, **job), TrialResult(257, 1, 0, "", launches=5_833)) == ""
    assert too_slow(announce(**job), answer(GPU, **job), TrialResult(2_000, 1, 0, "", launches=10**6))
