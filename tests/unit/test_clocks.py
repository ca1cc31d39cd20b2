"""The clocks of `clocks.py` hide a slow machine, and nothing else."""

import time

import trio

from clocks import IdleClock
from cyxnode.dashboard import earnings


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
        await earnings.blocking(time.sleep, 0.05)
        await trio.lowlevel.checkpoint()
    await trio.sleep(3_600)
    assert trio.current_time() == 3_600
