"""Several slots in real worker processes: pinning, memory, replays, GPUs, and how work is stopped."""

from __future__ import annotations

import os
import subprocess
import sys
from dataclasses import replace
from types import SimpleNamespace

import psutil
import pytest
import trio

from cyxnode.executor.device import gpus
from cyxnode.executor.device.determinism import supported_instructions
from cyxnode.executor.local_slots import SlotPlan, open_local_slots
from cyxnode.executor.sandbox import launch, pool, sandbox
from cyxnode.executor.sandbox.budget import HostBudget
from cyxnode.executor.sandbox.wire import MemoryLease
from cyxnode.protocol.errors import ExecutionFailed, LocalError
from cyxnode.protocol.slots import Placement
from cyxnode.protocol.tree import Part
from support.harness.patience import HANG_S, until
from support.processes.worker_processes import descendants, gone, ignore
from support.training.training_orders import posted

pytestmark = pytest.mark.slow
GB = 10**9
two_cores = pytest.mark.skipif(len(os.sched_getaffinity(0)) < 2, reason="needs two CPU cores")


def on(order, *slots, fingerprint=b""):
    return replace(order, placement=Placement(slots, fingerprint))


def workers():
    return [one for one in descendants() if "python" in one.name() and not one.children()]


@two_cores
async def test_two_slots_are_pinned_share_the_memory_and_stop_separately():
    order = posted(epochs=10_000)
    done = {}
    steps = {"cpu0": 0, "cpu1": 0}
    async with (
        open_local_slots(SlotPlan("cpu", 2, threads=1, memory_bytes=4 * GB)) as (slots, _),
        slots.work(on(order, "cpu0")) as first,
        slots.work(on(order, "cpu1")) as second,
        trio.open_nursery() as nursery,
    ):

        async def work(name, session):
            async def on_event(event):
                steps[name] = event.step

            done[name] = await session.work(on_event)

        by_cores = {tuple(worker.cpu_affinity()): worker for worker in workers()}
        assert sorted(by_cores) == sorted(slot.cores for slot in slots.slots) and len(by_cores) == 2
        nursery.start_soon(work, "cpu0", first)
        nursery.start_soon(work, "cpu1", second)
        await until(lambda: all(steps.values()))
        assert all(slot.reserved_ram_mb and slot.ram_mb + slot.reserved_ram_mb <= 2_000 for slot in slots.slots)

        slots.suspend("cpu0", True)
        await until(lambda: by_cores[slots.slots[0].cores].status() == psutil.STATUS_STOPPED)
        slots.interrupt("cpu1")
        await until(lambda: done)
        frozen_at = steps["cpu0"]
        slots.suspend("cpu0", False)
        await until(lambda: steps["cpu0"] > frozen_at)
        assert list(done) == ["cpu1"] and "owner paused" in done["cpu1"].ended and not done["cpu1"].fault
        slots.interrupt("cpu0")

        slots.suspend("cpu1", True)
        assert (await second.show(done["cpu1"].units // 2, Part.WEIGHTS)).parts, "replays are never stopped"
        assert (await second.repeat(done["cpu1"].units)).root == done["cpu1"].root


@two_cores
@pytest.mark.parametrize(
    ("plan", "message"),
    [(SlotPlan("cpu", 2, memory_bytes=2 * GB), "1000 MB of RAM"), (SlotPlan("cuda", 2), "CPU slots")],
)
async def test_slots_that_could_take_no_job_are_refused(plan, message):
    with pytest.raises(LocalError, match=message):
        async with open_local_slots(plan):
            pass


@pytest.mark.gpu
@two_cores
async def test_a_replay_has_the_cpu_settings_of_its_contract_after_a_restart_with_other_slots(tmp_path, monkeypatch):
    order = replace(posted(epochs=1), job=b"job")
    started = []
    start = launch.start_worker
    first_plan = SlotPlan("cpu", threads=2, instructions=supported_instructions()[-2], scratch=tmp_path)
    async with open_local_slots(first_plan) as (slots, _), slots.work(order) as work:
        done = await work.work(ignore)
        fingerprint = slots.slots[0].fingerprint
    stored_files = list(tmp_path.iterdir())
    monkeypatch.setattr(launch, "start_worker", lambda path: started.append(path) or start(path))
    for plan in (SlotPlan("cpu", 2, threads=1, scratch=tmp_path), SlotPlan("cuda", scratch=tmp_path)):
        async with open_local_slots(replace(plan, instructions="auto")) as (slots, _):
            assert slots.slots[0].fingerprint != fingerprint
            async with slots.work(on(order, slots.slots[0].name, fingerprint=fingerprint)) as work:
                assert (await work.repeat(done.units)).root == done.root
        assert (started[-1].device, started[-1].arithmetic.threads, list(tmp_path.iterdir())) == (
            "cpu",
            2,
            stored_files,
        )
        assert started[-1].arithmetic.instructions == first_plan.instructions


async def test_a_node_takes_the_fastest_instructions_and_can_replay_a_job_of_any_others():
    *_, slower, fastest = supported_instructions()
    slots_by_choice = {}
    for plan in (SlotPlan("cpu"), SlotPlan("cpu", instructions=slower)):
        async with open_local_slots(plan) as (slots, runners):
            (slot,) = slots.slots
            slots_by_choice[runners[0].capacity.settings_of[slot.fingerprint].instructions] = slot
    assert list(slots_by_choice) == [fastest, slower]
    default_slot, slower_slot = slots_by_choice.values()
    assert default_slot.fingerprint != slower_slot.fingerprint
    assert default_slot.reproduces(slower_slot.fingerprint) and slower_slot.reproduces(default_slot.fingerprint)


@pytest.mark.gpu
async def test_each_gpu_is_a_slot_and_one_that_fails_takes_only_its_own_out(monkeypatch):
    broken = {"GPU-b"}
    start = launch.start_worker

    async def start_unless_broken(settings):
        if settings.gpu in broken:
            raise ExecutionFailed("GPU has fallen off the bus")
        return await start(settings)

    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "GPU-a,GPU-b,GPU-c")
    monkeypatch.setattr(launch, "gpu_minors", dict)  # or all three would be recognised as the mock's one GPU
    monkeypatch.setattr(launch, "start_worker", start_unless_broken)
    monkeypatch.setattr("cyxnode.executor.sandbox.runner.start_worker", start_unless_broken)
    monkeypatch.setattr(pool, "GPU_RETRY_S", 0.1)
    async with open_local_slots(SlotPlan("cuda")) as (slots, runners):

        def working():
            return [slot.name for slot in slots.slots if not slot.failure]

        assert working() == ["gpu0", "gpu2"] and "fallen off the bus" in slots.slots[-1].failure
        assert sorted(worker.environ()["CUDA_VISIBLE_DEVICES"] for worker in workers()) == ["GPU-a", "GPU-c"]
        await runners[0].hold()
        broken.add("GPU-a")
        async with slots.work(on(posted(epochs=1), "gpu0")) as work:
            await work.attempt()
            assert [slot.reserved_vram_mb > 0 for slot in slots.slots] == [True, False, False]
        await until(lambda: working() == ["gpu2"])
        broken.clear()
        await until(lambda: working() == ["gpu0", "gpu2"])


@pytest.mark.parametrize(
    ("listed", "visible"),
    [(None, ["GPU-a", "GPU-b"]), ("1, 0", ["1", "0"]), ("GPU-b", ["GPU-b"]), ("0,-1,1", ["0"]), ("none", [])],
)
def test_cuda_visible_devices_selects_the_gpus(monkeypatch, listed, visible):
    monkeypatch.setattr(gpus, "gpu_minors", lambda: {"GPU-a": 0, "GPU-b": 1})
    monkeypatch.delenv("CUDA_VISIBLE_DEVICES", raising=False)
    if listed is not None:
        monkeypatch.setenv("CUDA_VISIBLE_DEVICES", listed)
    assert gpus.visible_gpus() == visible


def test_a_sandbox_has_the_device_file_of_its_own_gpu_only(monkeypatch):
    monkeypatch.setattr(sandbox, "gpu_minors", lambda: {"GPU-a": 0, "GPU-b": 3})
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "GPU-a,GPU-b")
    command, _ = sandbox.worker_command("bubblewrap", [], {"CUDA_VISIBLE_DEVICES": "GPU-b"}, gpu=True)
    assert {word for word in command if word.startswith("/dev/nvidia") and word[-1].isdigit()} == {"/dev/nvidia3"}
    assert "/dev/nvidiactl" in command and command[command.index("CUDA_VISIBLE_DEVICES") + 1] == "GPU-b"


def test_slots_share_what_is_free_and_never_more_disk_than_the_limit(tmp_path):
    budget = HostBudget(4 * GB, 2, tmp_path, scratch_bytes=1_000)
    budget.sessions.append(SimpleNamespace(alive=True, lease=MemoryLease(GB)))
    assert (budget.share_bytes(9 * GB), budget.share_bytes(GB)) == (2 * GB, GB)
    with budget.scratch_quota("cpu0", tmp_path / "a") as first:
        with budget.scratch_quota("cpu1", tmp_path / "b") as second:
            (tmp_path / "b").write_bytes(bytes(300))
        with budget.scratch_quota("cpu1", tmp_path / "c") as third:
            assert (first, second, third) == (500, 500, 200)


def test_a_verified_instalment_leaves_disk_space_for_the_next_one_also_after_a_pause(tmp_path):
    budget = HostBudget(4 * GB, 1, tmp_path, scratch_bytes=1_000)
    quotas = []
    for name in ("first", "first", "second"):
        with budget.scratch_quota("cpu0", tmp_path / name, has_jury=True) as quota:
            (tmp_path / name).write_bytes(bytes(quota))
            quotas.append(quota)
    assert quotas == [500, 500, 250]


FREEZER = """
import subprocess, sys
from cyxnode.executor.sandbox.family import ProcessFamily
child = subprocess.Popen(["cat"], stdin=subprocess.PIPE, start_new_session=True)
(family := ProcessFamily(child.pid)).suspend(True)
print(child.pid, flush=True)
sys.stdin.read()
"""


async def test_a_frozen_worker_ends_when_its_node_is_killed():
    with subprocess.Popen([sys.executable, "-c", FREEZER], stdin=-1, stdout=-1) as node:  # noqa: ASYNC220
        frozen = psutil.Process(int(node.stdout.readline()))
        await until(lambda: frozen.status() == psutil.STATUS_STOPPED)
        node.kill()
        node.wait(HANG_S)
        await gone([frozen])
