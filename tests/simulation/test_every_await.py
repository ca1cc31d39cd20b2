"""A call that has returned has taken effect, at whichever await a job is cancelled or its client is closed."""

import pytest

from support.market.every_await import InterruptedJob, interrupt_everywhere
from support.market.session_world import open_session_world

pytestmark = pytest.mark.long

INTERRUPTIONS = ("cancel_followed", "cancel_detached", "cancel_beside_suspended", "close_followed", "close_resumed")


@pytest.mark.parametrize("interruption", INTERRUPTIONS)
@pytest.mark.parametrize(
    ("network", "stride"),
    [("group", 8), pytest.param("group", 1, marks=pytest.mark.soak), pytest.param("market", 1, marks=pytest.mark.soak)],
)
async def test_a_call_that_returned_has_taken_effect(autojump_clock, tmp_path, network, stride, interruption):
    async with open_session_world(network, tmp_path) as scene:
        locations = await interrupt_everywhere(scene, getattr(InterruptedJob, interruption), stride)
    assert len(locations) >= 16 / stride


@pytest.mark.parametrize("stride", [4, pytest.param(1, marks=pytest.mark.soak)])
async def test_a_job_that_may_wait_sits_out_an_outage_of_the_chain_at_every_await(autojump_clock, tmp_path, stride):
    async with open_session_world("group", tmp_path) as scene:
        locations = await interrupt_everywhere(scene, InterruptedJob.switch_chain_off, stride)
    assert len(locations) >= 16 / stride
