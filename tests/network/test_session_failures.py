"""What a work session in a real process raises for each fault of order or machine, and what the next session finds."""

import gc
import os
import shutil
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import psutil
import pytest
import trio

from cyxnode.executor.data.mapped import bytes_of
from cyxnode.executor.sandbox.defects import Defect
from cyxnode.executor.sandbox.pipes import WorkerPipe
from cyxnode.protocol.errors import DeviceFailed, DiskFull, ExecutionFailed, LocalError
from cyxnode.protocol.ports.compute import BatchDone, ComputeMode, Order
from cyxnode.protocol.ports.machine import BlobFile
from cyxnode.protocol.tree import Part
from support.harness.patience import HANG_S, until
from support.processes.worker_processes import descendants, ignore, only_worker, warm_parent
from support.serving.fork_server import on_fork_server
from support.serving.worker_orders import altered, long_order, worked
from support.training.training_orders import posted

pytestmark = pytest.mark.slow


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


@on_fork_server
async def test_a_kill_leaves_the_slot_and_the_checkpoints(fork_server, tmp_path):
    order = replace(posted(), job=b"job")
    runner = fork_server.runner(scratch=tmp_path)
    await train(runner, order, 10)
    async with runner.work(order) as session:
        only_worker().kill()
        with pytest.raises(ExecutionFailed, match="SIGKILL") as caught:
            await session.work(ignore)
    assert caught.type is ExecutionFailed and not runner.slot.failure
    assert await train(runner, order) == (10, (await train(runner, replace(order, job=b"other")))[1])


@on_fork_server
async def test_only_modes_with_equal_bits_share_checkpoints(fork_server, tmp_path):
    order = replace(posted(), job=b"job")
    runner = fork_server.runner(scratch=tmp_path)
    await train(runner, order, 10)
    assert (tmp_path / f"{b'job'.hex()}-{runner.slot.fingerprint.hex()[:16]}.checkpoints").exists()
    assert (await train(runner, replace(order, mode=ComputeMode.PLAIN)))[0] == 0
    assert (await train(runner, replace(order, mode=ComputeMode.NO_GRAPHS)))[0] == 10
    runner.discard_checkpoints(lambda job: job == b"job")
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("has_jury", [True, False])
@on_fork_server
async def test_a_full_disk_stops_new_work_and_keeps_finished_work(fork_server, tmp_path, monkeypatch, has_jury):
    order = replace(posted(), job=b"job", has_jury=has_jury)
    runner = fork_server.runner(scratch=tmp_path)
    _, done = await train(runner, order)
    with monkeypatch.context() as patches:
        patches.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=0))
        with pytest.raises(DiskFull):
            await train(runner, replace(order, job=b"new"))
        for _ in range(2):
            assert await train(runner, order) == (24, done)
    assert await train(runner, replace(order, job=b"new")) == (0, done)


@on_fork_server
async def test_a_trial_fails_only_for_a_defect_that_its_order_meets(fork_server):
    async def attempt(defect, mode=ComputeMode.TUNED):
        runner.capacity.defects = (defect,)
        async with runner.work(replace(posted(), mode=mode)) as session:
            assert not (await session.attempt(0)).objection

    defect = Defect("float32", "conv", "vgg differs", passes_in_plain_mode=False)
    runner = fork_server.runner()
    await attempt(replace(defect, precision="bf16"))
    await attempt(replace(defect, operator="packed_attention"))
    await attempt(replace(defect, passes_in_plain_mode=True), ComputeMode.PLAIN)
    for arguments in (defect, ComputeMode.PLAIN), (replace(defect, passes_in_plain_mode=True),):
        with pytest.raises(DeviceFailed, match="start-up test: vgg differs"):
            await attempt(*arguments)


@on_fork_server
async def test_many_sessions_leave_nothing_behind(fork_server) -> None:
    order = posted()
    runner = fork_server.runner()

    async def state() -> tuple[int, set[int], int]:
        async with runner.work(order) as session:
            await session.attempt()
        await until(lambda: len(descendants()) == still)
        return psutil.Process().num_fds(), {one.pid for one in descendants()}, warm_parent().num_fds()

    def anonymous_bytes() -> int:
        """USS would also count the pages of libraries once other processes stop using them."""
        used = warm_parent().memory_info()
        return used.rss - used.shared

    gc.collect()  # The garbage of earlier tests may hold descriptors.
    still = len(descendants())
    before = await state()
    memory = anonymous_bytes()
    for _ in range(20):
        assert await state() == before
    assert anonymous_bytes() < memory + (4 << 20)


@on_fork_server
async def test_a_worker_reads_blob_files_without_keeping_them_open(fork_server, tmp_path: Path) -> None:
    order = posted()
    for cid, blob in order.blobs.items():
        (tmp_path / cid).write_bytes(bytes(bytes_of(blob)) + b"what the store keeps behind a blob")
    lent = Order(order.encoded, {cid: BlobFile(tmp_path / cid, len(blob)) for cid, blob in order.blobs.items()})
    runner = fork_server.runner()
    async with runner.work(lent) as session:
        assert not (await session.attempt()).objection
        pid = only_worker().pid
        open_files = [os.readlink(f"/proc/{pid}/fd/{one}") for one in os.listdir(f"/proc/{pid}/fd")]
        assert not [name for name in open_files if str(tmp_path) in name or "blob" in name]
    (tmp_path / cid).unlink()
    with pytest.raises(ExecutionFailed, match="blob cannot be opened"):
        await worked(runner, lent)


@on_fork_server
async def test_invalid_orders_come_back_with_field_and_fix(fork_server) -> None:
    runner = fork_server.runner()
    async with runner.work(altered(train=b"junk")) as session:
        with pytest.raises(LocalError) as caught:
            await session.attempt()
        assert caught.value.field.startswith("data.")
        assert caught.value.fix


@on_fork_server
async def test_killed_worker_is_noticed_at_once(fork_server) -> None:
    runner = fork_server.runner()
    async with runner.work(long_order()) as session:
        victims: list[psutil.Process] = []

        async def kill(_: BatchDone) -> None:
            if not victims:  # what it had said before its death comes, too
                victims.append(only_worker())
                victims[0].kill()

        with trio.fail_after(HANG_S), pytest.raises(ExecutionFailed, match="SIGKILL"):
            await session.work(kill)


@on_fork_server
async def test_hung_worker_is_given_up(fork_server) -> None:
    runner = fork_server.runner(silence_max_s=3.0)
    async with runner.work(long_order()) as session:

        async def stop(_: BatchDone) -> None:
            only_worker().suspend()

        with pytest.raises(ExecutionFailed, match="sent nothing"):
            await session.work(stop)


@on_fork_server
async def test_an_order_without_a_speed_limit_outlasts_the_heartbeat_timeout(fork_server) -> None:
    order = replace(posted(), limits_speed=False)
    runner = fork_server.runner(silence_max_s=0.0)
    async with runner.work(order) as session:
        assert (await session.repeat(3)).units == 3


@on_fork_server
async def test_without_a_speed_limit_only_a_process_that_uses_no_cpu_has_hung(
    fork_server, monkeypatch: pytest.MonkeyPatch
) -> None:
    order = replace(posted(), limits_speed=False)
    monkeypatch.setattr("cyxnode.executor.sandbox.pipes.WORKER_HUNG_CHECK_S", 0.1)
    monkeypatch.setattr("cyxnode.executor.sandbox.pipes.WORKER_HUNG_S", 1.0)
    runner = fork_server.runner()
    async with runner.work(order) as session:

        async def end_owners_pause() -> None:
            await trio.sleep(1.5)
            runner.suspend(False)

        runner.suspend(True)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(end_owners_pause)
            assert (await session.repeat(3)).units == 3
        only_worker().suspend()
        with trio.fail_after(HANG_S), pytest.raises(ExecutionFailed, match="has hung") as failure:
            await session.show(1, Part.WEIGHTS)
        assert type(failure.value) is ExecutionFailed, "its checkpoints stay valid"


@on_fork_server
async def test_time_is_bounded_and_cancellation_leaves_nothing(fork_server) -> None:
    runner = fork_server.runner(time_max_s=2.0)
    async with runner.work(long_order()) as session:
        with pytest.raises(ExecutionFailed, match="longer than 2 s"):
            await session.work(ignore)
    with trio.move_on_after(2):
        async with runner.work(long_order()) as session:
            await session.work(ignore)
