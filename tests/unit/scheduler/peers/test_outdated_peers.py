"""A provider below the oldest supported release gets no work, and the buyer is told which node needs an update."""

import pytest
import trio
from msgspec import structs

from cyxnode.client.network.survey import heard_members
from cyxnode.client.requester.queue import ask_providers
from cyxnode.extensions.serving.buyer.asking import find_model
from cyxnode.extensions.serving.buyer.chat.hosts import Hosts
from cyxnode.extensions.serving.buyer.chat.naming import hub_model
from cyxnode.gateway.refusals import Refused
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.messages.conversation import Answered, Prompt
from cyxnode.protocol.messages.deal import AcceptAnswer
from cyxnode.scheduler.buyer.auction.sellers import ANYBODY, Sellers
from cyxnode.scheduler.peers.versions import is_outdated, too_old_text
from cyxnode.scheduler.worker.bidding import offers
from cyxnode.scheduler.worker.bidding.offers import OfferSource
from support.gateway.gateway_lines import open_router, say
from support.market.conversation_world import conversations, serving
from support.market.group_world import WEAK_MACHINE, open_group, until
from support.market.node_world import MACHINE, sample_request
from support.models.inference_models import ask
from support.network.sample_messages import OFFERED

NEEDS_UPDATE = r"pc\d runs cyxnode 0\.5\.0 and needs an update to 0\.6\.0 or later"


@pytest.fixture
def releases(monkeypatch):
    """The release that the nodes on each kind of machine announce, by its rate. Others announce this one."""

    def with_release(source, *arguments):
        offer = capability(source, *arguments)
        if release := by_rate.get(offer.rate_micro_per_s):
            return structs.replace(offer, version=release, models=(OFFERED,))
        return offer

    by_rate = {}
    capability = OfferSource.capability
    monkeypatch.setattr(OfferSource, "capability", with_release)
    return by_rate


def test_only_release_numbers_below_the_minimum_are_outdated():
    assert all(map(is_outdated, ("0.1.0", "0.4.0", "0.5.9", "0.5.0.dev1")))
    assert not any(map(is_outdated, ("0.6.0", "0.7.0", "0.10.0", "1.0.0", "", "1", "simulated")))
    assert "\x1b" not in too_old_text("it", "0.5.0\x1b[2J")


@pytest.mark.slow
async def test_every_command_names_the_only_provider_if_it_is_outdated(autojump_clock, releases):
    releases[MACHINE.rate] = "0.5.0"
    async with open_group(MACHINE) as (group, _), group.command() as (service, _):
        with pytest.raises(LocalError, match=NEEDS_UPDATE):
            await service.priced(sample_request())
        with pytest.raises(LocalError, match=NEEDS_UPDATE):
            await find_model(service, OFFERED.name)
        with pytest.raises(LocalError, match=NEEDS_UPDATE):
            await Hosts(service).prepare(hub_model("hf.co/a/b", has_members=True), ANYBODY)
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


@pytest.mark.slow
async def test_a_gateway_names_the_outdated_node_that_serves_a_model(autojump_clock, monkeypatch):
    monkeypatch.setattr(offers, "__version__", "0.5.0")
    async with open_router() as (router, _):
        with pytest.raises(Refused, match=r"runs cyxnode 0\.5\.0"):
            await say(router, "a")


async def test_a_buyer_of_release_0_4_that_opens_a_conversation_is_told_to_update(autojump_clock):
    async with conversations() as world:
        await world.add("provider", serving())
        wire = (await world.add("old buyer")).party.wire
        job = world.start("old buyer", "provider").job
        stream = await wire.transport.open_stream(world.id("provider"), "/cyx/1/conversation")
        await stream.send(wire.seal(AcceptAnswer(job=job, units=0, signature=bytes(64))))
        await stream.send(wire.seal(Prompt(job=job, number=1, task=ask("Hello"), reply=b"")))
        answer = (await wire.receive(stream, Answered, within_s=10)).message
        assert (answer.number, answer.outcome, answer.units) == (1, "refused", 0)
        assert "runs cyxnode 0.4.0 and needs an update to 0.6.0" in answer.reason
