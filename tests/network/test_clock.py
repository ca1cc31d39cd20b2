"""The tests of this folder run on a clock that ignores how busy the machine is."""

import trio

from support.harness.clocks import IdleClock


async def test_peers_on_real_sockets_run_on_the_idle_clock():
    assert isinstance(trio.lowlevel.current_clock(), IdleClock)
