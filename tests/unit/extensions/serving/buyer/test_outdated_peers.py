"""A chat with a peer below the oldest supported release fails with a message that names the release."""

# ruff: noqa: F811 -- `releases` is a fixture

import pytest

from cyxnode.extensions.serving.buyer.asking import find_model
from cyxnode.extensions.serving.buyer.chat.hosts import Hosts
from cyxnode.extensions.serving.buyer.chat.naming import hub_model
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.messages.conversation import Answered, Prompt
from cyxnode.protocol.messages.deal import AcceptAnswer
from cyxnode.scheduler.buyer.auction.sellers import ANYBODY
from support.market.announced_releases import NEEDS_UPDATE, releases  # noqa: F401
from support.market.conversation_world import conversations, serving
from support.market.group_world import open_group
from support.market.node_world import MACHINE
from support.models.inference_models import ask
from support.network.sample_messages import OFFERED


@pytest.mark.slow
async def test_the_search_for_a_model_names_the_only_provider_if_it_is_outdated(autojump_clock, releases):
    releases[MACHINE.rate] = "0.5.0"
    async with open_group(MACHINE) as (group, _), group.command() as (service, _):
        with pytest.raises(LocalError, match=NEEDS_UPDATE):
            await find_model(service, OFFERED.name)
        with pytest.raises(LocalError, match=NEEDS_UPDATE):
            await Hosts(service).prepare(hub_model("hf.co/a/b", has_members=True), ANYBODY)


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
