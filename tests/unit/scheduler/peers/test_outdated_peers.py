"""A provider below the oldest supported release gets no work, and the buyer is told which node needs an update."""

# ruff: noqa: F811 -- `releases` is a fixture

import pytest
import trio

from cyxnode.client.network.survey import heard_members
from cyxnode.client.requester.queue import ask_providers
from cyxnode.protocol.errors import LocalError
from cyxnode.scheduler.buyer.auction.sellers import Sellers
from cyxnode.scheduler.peers.versions import is_outdated, too_old_text
from support.market.announced_releases import NEEDS_UPDATE, releases  # noqa: F401
from support.market.group_world import WEAK_MACHINE, open_group, until
from support.market.node_world import MACHINE, sample_request


def test_only_release_numbers_below_the_minimum_are_outdated():
    assert all(map(is_outdated, ("0.1.0", "0.4.0", "0.5.9", "0.5.0.dev1")))
    assert not any(map(is_outdated, ("0.6.0", "0.7.0", "0.10.0", "1.0.0", "", "1", "simulated")))
    assert "\x1b" not in too_old_text("it", "0.5.0\x1b[2J")


@pytest.mark.slow
async def test_a_price_and_the_queue_name_the_only_provider_if_it_is_outdated(autojump_clock, releases):
    releases[MACHINE.rate] = "0.5.0"
    async with open_group(MACHINE) as (group, _), group.command() as (service, _):
        with pytest.raises(LocalError, match=NEEDS_UPDATE):
            await service.priced(sample_request())
        (provider,) = await ask_providers(service.presence, list(heard_members(service.presence, ())))
        assert provider.state == "unknown" and "ask its owner to update" in provider.detail


@pytest.mark.slow
async def test_an_outdated_node_neither_wins_nor_counts_as_a_juror_until_it_is_updated(autojump_clock, releases):
    releases[MACHINE.rate] = "0.5.0"
    async with open_group(MACHINE, WEAK_MACHINE) as (group, old_node, new_node):
        async with group.command() as (service, _):
            request = sample_request(10)
            with pytest.raises(LocalError, match=NEEDS_UPDATE):
                await service.priced(request.with_terms(min_jurors=1))
            with pytest.raises(LocalError, match=NEEDS_UPDATE):
                await service.priced(request.with_terms(sellers=Sellers(only=frozenset({old_node.node_id}))))
        job = await group.detach(request.with_terms(no_jury=True))
        assert job.worker is new_node
        await job.assert_ends_by_itself()
        releases[MACHINE.rate] = "0.6.0"
        await old_node.node.presence.announce_capability()
        await trio.sleep(5)
        job = await group.detach(request)
        assert job.worker is old_node and job.contract.terms.min_jury == 1


@pytest.mark.slow
async def test_a_claim_waits_for_the_update_of_its_only_juror_and_says_so(autojump_clock, releases):
    async with open_group(MACHINE, WEAK_MACHINE) as (group, _, juror):
        job = await group.detach(sample_request())
        releases[WEAK_MACHINE.rate] = "0.5.0"
        await juror.node.presence.announce_capability()
        await until(lambda: job.entry.state == "no jurors")
        assert "pc1 runs cyxnode 0.5.0 and needs an update" in job.entry.reason
        releases.clear()
        await juror.node.presence.announce_capability()
        await job.assert_ends_by_itself()
