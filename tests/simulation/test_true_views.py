"""Whatever goes wrong, every view of a job says what is true, and the job goes on when the trouble is over."""

import pytest
import trio

from cyxnode.simulation.world.owners import pause_node
from support.market.node_world import sample_request
from support.market.session_world import open_session_world
from support.market.troubles import STEPS, run_troubled_job
from support.market.truth import HEARD_STALE_S, Witness

pytestmark = pytest.mark.long

SCENARIOS = [
    ("group", "followed", "rival + power cut", 0, {"queued", "worker offline"}),
    ("group", "followed", "owner pauses", 0, {"paused"}),
    ("group", "followed", "frozen process", 0, {"running"}),
    ("group", "followed", "sleeping buyer", 1, {"ended"}),
    ("group", "detached", "eviction", 0, {"stopped"}),
    ("market", "detached", "jurors off", 0, {"waiting for a juror", "ready"}),
]
"""Each has a network, a buyer, its troubles, a seed, and states that must be shown at some time."""


async def check_views(home, network, buyer, troubles, seed):
    shown_states, faults = await run_troubled_job(home, network, troubles, is_followed=buyer == "followed", seed=seed)
    assert not faults, "\n".join(faults)
    return shown_states


@pytest.mark.parametrize(("network", "buyer", "troubles", "seed", "states"), SCENARIOS)
async def test_every_view_is_true(autojump_clock, tmp_path, network, buyer, troubles, seed, states):
    assert states <= await check_views(tmp_path, network, buyer, troubles.split(" + "), seed)


async def test_the_witness_notices_a_pause_that_nobody_asked_for(autojump_clock, tmp_path):
    async with open_session_world("group", tmp_path) as scene:
        witness = Witness(scene, STEPS)
        scene.world.nursery.start_soon(witness.watch)
        process = await scene.start_process()
        name = await process.session.submit(sample_request(STEPS))
        await process.session.wait_until_handed_over(name)
        pause_node(scene.world, scene.worker)
        await trio.sleep(15)
        scene.worker.is_paused = False  # Its owner has resumed it, but the node has missed that.
        await witness.inspect(process, name)
        assert not witness.lies
        await trio.sleep(HEARD_STALE_S + 15)
        await witness.inspect(process, name)
    lying_views = {view for rule, view in witness.lies if rule == "nothing justifies the state 'paused'"}
    assert lying_views == {"summary", "view", "explain", "progress line", "queue"}
