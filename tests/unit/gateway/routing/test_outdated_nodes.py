"""A gateway tells its client which node needs an update."""

import pytest

from cyxnode.gateway.refusals import Refused
from cyxnode.scheduler.worker.bidding import offers
from support.gateway.gateway_lines import open_router, say


@pytest.mark.slow
async def test_a_gateway_names_the_outdated_node_that_serves_a_model(autojump_clock, monkeypatch):
    monkeypatch.setattr(offers, "__version__", "0.5.0")
    async with open_router() as (router, _):
        with pytest.raises(Refused, match=r"runs cyxnode 0\.5\.0"):
            await say(router, "a")
