"""A worker's speed estimate, and so its price, may change between a job's quote and its auction."""

import pytest

from support.market.node_world import sample_request
from support.market.session_world import open_session_world


@pytest.mark.parametrize("network", ["group", "market"])
@pytest.mark.parametrize(
    ("has_budget", "factor", "outcome"), [(False, 2, "completed"), (False, 3, "unsold"), (True, 2, "unsold")]
)
async def test_only_a_default_budget_follows_the_worker_s_new_price(
    autojump_clock, tmp_path, network, has_budget, factor, outcome
):
    async with open_session_world(network, tmp_path) as scene:
        session = (await scene.start_process()).session
        quote = await session.service.priced(sample_request(400))
        if has_budget:
            quote = await session.service.priced(sample_request(400).with_terms(budget=quote.price_limit))
        for peer in scene.world.peers:
            if peer is not scene.buyer:
                leaser = peer.node.leaser
                throughput = leaser.throughput_of(leaser.compute.slots[0])
                throughput.measured(throughput.mflop_per_s // factor)
        job_log = await session.ended(await session.submit(quote))
        assert (job_log.outcome, job_log.limits.budget) == (outcome, quote.job_budget)
