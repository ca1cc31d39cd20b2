"""The simulated faults have the consequences of real ones, so that a worker which mishandles one is caught."""

import pytest
import trio

from cyxnode.executor.inprocess.device import Device, Disk, SharedMemory
from cyxnode.executor.inprocess.simulated import SimulatedCompute, simulated_order
from cyxnode.p2p.store.store import BlobStore
from cyxnode.protocol.errors import ChainUnreachable, DeviceBusy, DeviceFailed, DiskFull, ExecutionFailed
from cyxnode.protocol.order import encode_order
from cyxnode.protocol.ports.compute import ComputeMode, Order
from cyxnode.simulation.plan import MACHINE_FAULTS, FounderSleeps, MachineFails, Plan, schedule
from cyxnode.simulation.world.clock import VirtualClock
from cyxnode.simulation.world.disk import DiskJournal, DiskStorage
from cyxnode.simulation.world.world import open_world


def order_in(mode=ComputeMode.TUNED):
    spec, blobs = simulated_order(16)
    return Order(encode_order(spec), blobs, job=b"job", mode=mode)


async def train(compute, mode=ComputeMode.TUNED, halfway=lambda: None):
    async def on_batch(batch):
        if batch.step == 8:
            halfway()

    async with compute.work(order_in(mode)) as session:
        return await session.work(on_batch)


@pytest.mark.parametrize(("mode", "step_s"), [(ComputeMode.TUNED, 2), (ComputeMode.NO_GRAPHS, 6)])
async def test_loading_a_slowdown_and_launches_take_time(autojump_clock, mode, step_s):
    await train(SimulatedCompute(device=Device(slowdown=2, launches_s=3, load_s=40)), mode)
    assert trio.current_time() == pytest.approx(40 + 16 * step_s)


async def test_only_the_plain_mode_changes_the_root(autojump_clock):
    tuned, no_graphs, plain = [await train(SimulatedCompute(), mode) for mode in ComputeMode]
    assert tuned.root == no_graphs.root != plain.root


@pytest.mark.parametrize(
    ("crash", "error", "next_mode", "is_valid"),
    [
        (Device.kill_processes, ExecutionFailed, ComputeMode.NO_GRAPHS, True),
        (Device.fail_once, DeviceFailed, ComputeMode.PLAIN, True),  # It has checkpoints of its own.
        (Device.fail_once, DeviceFailed, ComputeMode.TUNED, False),
    ],
)
async def test_checkpoints_survive_a_killed_process_but_not_a_device_error(
    autojump_clock, crash, error, next_mode, is_valid
):
    true_weights = (await train(SimulatedCompute())).result
    compute = SimulatedCompute()
    with pytest.raises(ExecutionFailed) as caught:
        await train(compute, halfway=lambda: crash(compute.device))
    assert caught.type is error
    assert ((await train(compute, next_mode)).result == true_weights) == is_valid
    compute.discard_checkpoints(lambda job: True)
    assert (await train(compute, next_mode)).result == true_weights


async def test_two_nodes_share_one_memory(autojump_clock):
    memory = SharedMemory(1_500)
    first, second = (SimulatedCompute(device=Device(memory=memory)) for _ in range(2))
    async with first.work(order_in()) as session:
        await session.attempt()
        assert (first.slots[0].unshared_memory_mb, second.slots[0].unshared_memory_mb) == (1_500, 476)
        with pytest.raises(DeviceBusy):
            await train(second)
    assert (await train(second)).units == 16


async def test_a_full_disk_refuses_blobs_records_and_checkpoints(autojump_clock):
    disk = Disk(is_full=True)
    store = BlobStore(DiskStorage(disk), 10**9, VirtualClock())
    assert store.room() == 0
    with pytest.raises(DiskFull):
        await store.put(b"blob", until_ms=0)
    with pytest.raises(DiskFull):
        DiskJournal(disk).note(b"key", b"value")
    with pytest.raises(DiskFull):
        await train(SimulatedCompute(device=Device(disk=disk)))


async def test_the_chain_stands_still_while_the_founder_is_off(autojump_clock):
    async with open_world(Plan(seed=1, private=True)) as world:
        ledger = world.ports(world.new_peer("member")).ledger
        world.stop_founder()
        slot = world.cluster.slot
        with pytest.raises(ChainUnreachable):
            await ledger.purse(ledger.signer)
        await trio.sleep(1_000)
        await world.start_founder()
        await trio.sleep(1)
        assert slot < world.cluster.slot <= slot + 3
        assert await ledger.purse(ledger.signer) is None


def test_the_faults_leave_the_other_events_of_a_plan_as_they_are():
    settings = {"seed": 1, "private": True, "peers": 2, "faults": "harsh", "nights": 1.0}
    usual = {(event.at_s, event.what) for event in schedule(Plan(**settings))}
    faulty = {(event.at_s, event.what) for event in schedule(Plan(**settings, machine_faults=1, founder_sleeps=True))}
    assert {type(event) for _, event in usual ^ faulty} == {MachineFails, FounderSleeps}
    assert len(faulty) == len(usual) + 2 * len(MACHINE_FAULTS) + 1
