"""One training on several slots, in real processes joined by gloo."""

from __future__ import annotations

import os
import signal
from contextlib import asynccontextmanager, suppress

import psutil
import pytest
from torch import nn

from cyxnode.executor.data.columns import Columns
from cyxnode.executor.data.shuffle import permutation
from cyxnode.executor.program import interruption
from cyxnode.prepare.jobs.order import Recipe, order_of
from cyxnode.protocol.errors import DeviceFailed, ExecutionFailed
from cyxnode.protocol.order import encode_order
from cyxnode.protocol.ports.compute import ClaimStatus, Order
from cyxnode.protocol.tree import Part
from support.processes.worker_processes import descendants, gone, ignore, runner_without_leaks
from support.serving.fork_server import on_fork_server
from support.training.process_claims import shown_by, task_of
from support.training.training_orders import HELD_OUT, TRAIN, captured, examples, posted, small_module


@asynccontextmanager
async def on_slots(runner, order, count):
    """A session, and the processes of its ranks."""
    if not runner.slot.runs_ranks:
        pytest.skip("this machine has no network namespaces")
    before = set(descendants())
    async with runner.work(order, [runner.on_cores(f"cpu{at}", ()) for at in range(1, count)]) as work:
        ranks = [one for one in descendants() if one not in before and "python" in one.name()]
        assert len(ranks) == count
        yield work, sorted(ranks, key=lambda one: one.pid)
    await gone(ranks)


async def trained(work):
    """Train, and return the claimed result and the validation metrics."""
    metrics = []

    async def on_event(event):
        metrics.extend(event.validation_micro or ())

    return await work.work(on_event), metrics


@pytest.mark.slow
@on_fork_server
async def test_three_ranks_compute_the_bits_of_one_device_and_a_juror_approves(fork_server):
    recipe = Recipe(gpus=3, accumulation=2, clip=0.5, epochs=6)
    train_order, blobs = order_of(captured(small_module, TRAIN, HELD_OUT, 4), TRAIN, examples(100, 2), recipe)
    order = Order(encode_order(train_order), blobs)
    runner = fork_server.runner()
    async with runner.work(order) as alone:
        expected, validation = await trained(alone)
        masks = await alone.show(5, Part.SIDES)
    async with on_slots(runner, order, 3) as (work, ranks):
        (network,) = {os.readlink(f"/proc/{rank.pid}/ns/net") for rank in ranks}
        assert network != os.readlink("/proc/self/ns/net")
        assert not (await work.attempt()).objection
        done, metrics = await trained(work)
        assert done == expected and done.units == 12
        assert metrics == pytest.approx(validation, abs=1) and len(metrics) == 14
        assert await work.show(5, Part.SIDES) == masks
        task = task_of(order, done)
        assert await work.recheck(task.drawn[:1]) == ""
        found = await runner.judge(order, task, done.result, shown_by(work))
        assert found.status is ClaimStatus.VALID
        assert (found.probe,) == await work.probes(task.drawn[0], [task.probe_key])


class FailsOnLargeInputs(nn.Linear):
    def __init__(self):
        super().__init__(16, 3)

    def forward(self, x):
        return super().forward(x.flatten(1)) + self.bias[(x.amax() > 100).long().view(1) * 7]


@pytest.mark.long
async def test_a_batch_that_fails_on_another_rank_is_the_orders_fault_and_a_pause_reaches_all():
    x = TRAIN["x"].copy()
    x[permutation(11, 0, len(x))[2 * 16 + 8]] = 1_000  # rank 1's first example in the third step
    faulty = posted(make=FailsOnLargeInputs, train=Columns({"x": x, "y": TRAIN["y"]}, as_tuple=True), gpus=2)
    async with runner_without_leaks(sandbox="none") as runner:
        async with on_slots(runner, faulty, 2) as (work, ranks):
            assert os.readlink(f"/proc/{ranks[1].pid}/ns/net") != os.readlink("/proc/self/ns/net")
            done = await work.work(ignore)
            assert (done.units, done.fault) == (2, True) and "out of bounds" in done.ended
            task = task_of(faulty, done)
            assert (await runner.judge(faulty, task, done.result, shown_by(work))).status is ClaimStatus.VALID
        async with on_slots(runner, posted(gpus=2, epochs=10_000), 2) as (work, _):

            async def pause(report):
                if report.step:
                    runner.interrupt()

            done = await work.work(pause)
            assert done.ended == interruption.REASON and 0 < done.units < 40_000
            assert await work.show(done.units, Part.SIDES), "the ranks still replay for jurors"


@pytest.mark.long
@pytest.mark.parametrize(
    ("rank", "sent"), [(1, signal.SIGKILL), (0, signal.SIGKILL), (1, signal.SIGSTOP), (1, signal.SIGSEGV)]
)
@on_fork_server
async def test_a_hung_or_crashed_rank_is_a_device_failure_but_a_killed_one_is_not(fork_server, rank, sent):
    runner = fork_server.runner()
    async with on_slots(runner, posted(gpus=2, epochs=10_000), 2) as (work, ranks):

        async def strike(_):
            if sent == signal.SIGSTOP:
                work._exchange._silence_max_s = 1.0
            with suppress(psutil.NoSuchProcess):  # Reports that were under way arrive after the rank has died.
                ranks[rank].send_signal(sent)

        with pytest.raises(ExecutionFailed, match="sent nothing" if sent == signal.SIGSTOP else sent.name) as caught:
            await work.work(strike)
        assert caught.type is (ExecutionFailed if sent == signal.SIGKILL else DeviceFailed)
        await gone(ranks)
