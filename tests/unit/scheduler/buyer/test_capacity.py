"""A job that no node can hold is refused within seconds, with the numbers, before any money moves."""

from dataclasses import replace

import pytest
import trio
from msgspec.structs import replace as altered

from cyxnode.client.record.duration import duration_range_s
from cyxnode.protocol.contract.instructions import CheckIn, Stake
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.units import base58
from cyxnode.scheduler.buyer.capacity import gpu_precision, shortfall
from cyxnode.scheduler.buyer.quote import Quote
from cyxnode.simulation.workloads import CPU_WORKLOADS, GPU_WORKLOADS, workload_request
from cyxnode.simulation.world.world import BALANCE, STAKE, open_world
from support.market.node_world import MACHINE, PLAN, POOL, add_nodes, sample_request
from support.market.offers import gpu_offer

RESNET18 = CPU_WORKLOADS["resnet18"]
TOO_LARGE = {
    "memory_mb: the job needs 90,000 MB of memory, and the largest live node offers 16,000 MB": (
        sample_request().with_size(memory_mb=90_000)
    ),
    "data: the job needs 5,425 MB of disk for data and checkpoints, and the largest live node offers 999 MB": (
        workload_request(RESNET18, 100)
    ),
    "precision: no live node supports bf16": workload_request(CPU_WORKLOADS["smollm2-lora"], 1),
    r"batch_size: one step takes a CPU core about 190 s, .* 250,000 MFLOP/s .* has 5,000 MFLOP/s": workload_request(
        altered(GPU_WORKLOADS["lora-1b"], precision="float32"), 10
    ),
    r"model: the worker must upload 3,180 MB .* carries 2,700 MB": workload_request(
        altered(RESNET18, state_mb=60, data_mb=0), 1
    ),
}


async def test_a_job_that_fits_no_node_is_refused_with_its_requirements(autojump_clock):
    async with open_world(PLAN) as world:
        await add_nodes(world, 4, replace(MACHINE, uplink_bytes_per_s=500_000))
        buyer = world.new_peer("buyer")  # without a purse: nothing may be deposited
        await world.open_requester(buyer, lambda update: None)
        await trio.sleep(3)
        assert await buyer.service.gpu_precision(sample_request().terms) == "float32"
        for message, job in TOO_LARGE.items():
            for budget in 0, 100 * 10**6:
                start_s = trio.current_time()
                with pytest.raises(LocalError, match=message):
                    await buyer.service.submit(job.with_terms(budget=budget))
                assert trio.current_time() - start_s < 5
        assert await world.ledger(buyer.key).purse(buyer.node_id) is None


async def test_a_job_with_a_budget_is_accepted_if_larger_nodes_are_registered_but_unseen(autojump_clock):
    async with open_world(PLAN) as world:
        await add_nodes(world, 4)
        for number in range(3):
            unseen = world.new_peer(f"far{number}", micro_cyx=STAKE)
            await world.ledger(unseen.key).submit(Stake(STAKE), CheckIn(POOL, 100_000))
        buyer = world.new_peer("buyer", micro_cyx=BALANCE)
        await world.open_requester(buyer, lambda update: None)
        await trio.sleep(3)
        job = sample_request().with_size(memory_mb=90_000).with_terms(budget=10**6)
        assert await buyer.service.priced(job) == Quote(job, 10**6, job_budget=10**6)


OLD_GPU = gpu_offer(bf16_mflop_per_s=0)
BF16_CPU = gpu_offer(device="cpu", mflop_per_s=5_000, bf16_mflop_per_s=5_000)


@pytest.mark.parametrize(
    ("nodes", "min_jury", "precision"),
    [
        ([], 0, "bf16"),
        ([OLD_GPU], 0, "float32"),
        ([OLD_GPU, BF16_CPU], 0, "float32"),
        ([OLD_GPU, gpu_offer(judge_only=True)], 0, "float32"),
        ([OLD_GPU, gpu_offer()], 0, "bf16"),
        ([OLD_GPU, gpu_offer()], 1, "float32"),
        ([OLD_GPU, gpu_offer(), gpu_offer()], 1, "bf16"),
    ],
)
def test_the_default_precision_is_one_that_finds_a_worker_and_a_jury(nodes, min_jury, precision):
    assert gpu_precision(nodes, min_jury) == precision


def test_the_advice_names_what_takes_the_memory():
    def advice(request):
        return shortfall(request.requirements, [gpu_offer(memory_mb=4)]).fix

    job = sample_request()
    assert advice(job).startswith("use a smaller batch_size")
    assert advice(job.with_terms(min_memory_mb=9)).startswith("lower memory_mb to 4")
    assert advice(job.with_size(state_bytes=2 * 10**6)).startswith("train fewer weights")
    frozen = replace(job, order=altered(job.order, fixed="weights"), blobs={"weights": bytes(5 * 10**6)})
    assert advice(frozen) == "use a smaller model: its frozen weights alone take 5 MB"


def test_the_duration_covers_trial_claims_and_the_jurors_download():
    job = sample_request(360).with_size(
        work_mflop=360 * 10 * 500_000, judged_bytes=1_000 * 10**6
    )  # an hour, in two claims
    assert duration_range_s(job.with_terms(min_jury=0), gpu_offer(), 1) == pytest.approx((3_630, 3_630), abs=5)
    assert duration_range_s(job, gpu_offer(), 4) == pytest.approx((4_040 + 10, 4_040 + 80), abs=5)


def offloadable():
    return sample_request().with_size(memory_mb=9_400, offloaded_mb=7_400, unverified_offloaded_mb=6_600)


def test_a_small_gpu_is_a_candidate_if_it_can_offload_and_no_gpu_is_large_enough():
    small = gpu_offer(memory_mb=7_500)
    offers = {"small": small, "cpu": altered(small, device="cpu")}
    job = offloadable()
    assert job.candidates(offers).keys() == {"small"}
    assert job.candidates(offers | {"large": gpu_offer()}).keys() == {"large"}
    assert not job.with_terms(min_memory_mb=8_000).candidates(offers)
    smaller = altered(small, memory_mb=7_000)
    assert job.with_terms(min_jury=0).fits(smaller)
    assert "in RAM needs 7,400 MB" in shortfall(job.requirements, [smaller]).message


async def test_a_small_gpu_wins_a_job_that_fits_it_with_offloading(autojump_clock):
    async with open_world(PLAN) as world:
        await add_nodes(world, 3, replace(MACHINE, rate=3 * MACHINE.rate))
        await add_nodes(world, 1, replace(MACHINE, memory_mb=7_500, rate=1))  # It bids, but cannot offload.
        await add_nodes(world, 1, replace(MACHINE, memory_mb=7_500, gpu=True))
        gpu = world.peers[-1]
        buyer = world.new_peer("buyer", micro_cyx=BALANCE)
        await world.open_requester(buyer, lambda update: None)
        await trio.sleep(3)
        outcome = await buyer.service.submit(offloadable())
        assert [(contract.status, contract.worker) for contract in outcome.money.contracts] == [
            ("paid", base58(gpu.node_id))
        ]
