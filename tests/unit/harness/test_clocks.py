"""The clocks of `clocks.py` hide a slow machine, and nothing else."""

import random
import time

import trio
from trio.testing import MockClock

from cyxnode.node.status import earnings
from support.harness.clocks import IdleClock


def test_a_process_that_is_held_up_misses_no_deadline_and_one_that_waits_does():
    async def main():
        with trio.move_on_after(0.05) as held_up:
            time.sleep(0.1)  # noqa: ASYNC251
            await trio.lowlevel.checkpoint()
        with trio.move_on_after(0.05) as waiting:
            await trio.sleep_forever()
        return held_up.cancelled_caught, waiting.cancelled_caught

    assert trio.run(main, clock=IdleClock()) == (False, True)


async def test_virtual_time_waits_for_a_thread_of_the_product(autojump_clock):
    with trio.fail_after(1):
        await earnings.run_in_thread(time.sleep, 0.05)
        await trio.lowlevel.checkpoint()
    await trio.sleep(3_600)
    assert trio.current_time() == 3_600


def test_virtual_time_waits_for_file_operations_on_any_mock_clock(tmp_path):
    async def main():
        with trio.fail_after(1):
            await trio.Path(tmp_path / "file").write_bytes(bytes(10**7))
            await trio.lowlevel.checkpoint()
        return trio.current_time()

    assert trio.run(main, clock=MockClock(autojump_threshold=0)) == 0


def test_the_order_of_tasks_follows_from_the_seed(request):
    assert trio._core._run._r.getstate() == random.Random(request.config.getoption("--task-seed")).getstate()
