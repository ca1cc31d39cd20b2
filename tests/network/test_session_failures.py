"""What a work session in a real process raises for each fault of the machine, and what the next session finds."""

import shutil
from dataclasses import replace
from types import SimpleNamespace

import pytest

from cyxnode.executor.sandbox.defects import Defect
from cyxnode.executor.sandbox.pipes import WorkerPipe
from cyxnode.protocol.errors import DeviceFailed, DiskFull, ExecutionFailed
from cyxnode.protocol.ports.compute import ComputeMode
from support.harness.patience import HANG_S
from support.processes.worker_processes import ignore, only_worker, runner_without_leaks
from support.training.training_orders import posted


async def train(runner, order, units=0):
    """Return the step at which a new session begins, and its outcome."""
    steps = []

    async def note(report):
        steps.append(report.step)

    async with runner.work(order) as session:
        done = await session.work(note, units)
    return steps[0], done


@pytest.mark.parametrize("name", ["KILL", "TERM", "SEGV", "ABRT"])
async def test_a_kill_is_distinguished_from_a_crash(name):
    async with WorkerPipe.start(["/bin/sh", "-c", f"ulimit -c 0; kill -{name} $$"], {}) as pipe:
        with pytest.raises(ExecutionFailed, match=f"SIG{name}") as caught:
            await pipe.receive(silence_max_s=HANG_S)
    assert caught.type is (ExecutionFailed if name in ("KILL", "TERM") else DeviceFailed)


async def test_a_kill_leaves_the_slot_and_the_checkpoints(tmp_path):
    order = replace(posted(), job=b"job")
    async with runner_without_leaks(scratch=tmp_path) as runner:
        await train(runner, order, 10)
        async with runner.work(order) as session:
            only_worker().kill()
            with pytest.raises(ExecutionFailed, match="SIGKILL") as caught:
                await session.work(ignore)
        assert caught.type is ExecutionFailed and not runner.slot.failure
        assert await train(runner, order) == (10, (await train(runner, replace(order, job=b"other")))[1])


async def test_only_modes_with_equal_bits_share_checkpoints(tmp_path):
    order = replace(posted(), job=b"job")
    async with runner_without_leaks(scratch=tmp_path) as runner:
        await train(runner, order, 10)
        assert (tmp_path / f"{b'job'.hex()}-{runner.slot.fingerprint.hex()[:16]}.checkpoints").exists()
        assert (await train(runner, replace(order, mode=ComputeMode.PLAIN)))[0] == 0
        assert (await train(runner, replace(order, mode=ComputeMode.NO_GRAPHS)))[0] == 10
        runner.discard_checkpoints(lambda job: job == b"job")
        assert not list(tmp_path.iterdir())


@pytest.mark.slow
@pytest.mark.parametrize("has_jury", [True, False])
async def test_a_full_disk_stops_new_work_and_keeps_finished_work(tmp_path, monkeypatch, has_jury):
    order = replace(posted(), job=b"job", has_jury=has_jury)
    async with runner_without_leaks(scratch=tmp_path) as runner:
        _, done = await train(runner, order)
        with monkeypatch.context() as patches:
            patches.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=0))
            with pytest.raises(DiskFull):
                await train(runner, replace(order, job=b"new"))
            for _ in range(2):
                assert await train(runner, order) == (24, done)
        assert await train(runner, replace(order, job=b"new")) == (0, done)


async def test_a_trial_fails_only_for_a_defect_that_its_order_meets():
    async def attempt(defect, mode=ComputeMode.TUNED):
        runner.capacity.defects = (defect,)
        async with runner.work(replace(posted(), mode=mode)) as session:
            assert not (await session.attempt(0)).objection

    defect = Defect("float32", "conv", "vgg differs", passes_in_plain_mode=False)
    async with runner_without_leaks() as runner:
        await attempt(replace(defect, precision="bf16"))
        await attempt(replace(defect, operator="packed_attention"))
        await attempt(replace(defect, passes_in_plain_mode=True), ComputeMode.PLAIN)
        for arguments in (defect, ComputeMode.PLAIN), (replace(defect, passes_in_plain_mode=True),):
            with pytest.raises(DeviceFailed, match="start-up test: vgg differs"):
                await attempt(*arguments)
