"""The details of a model's offer reach buyers without appearing in gossip."""

import trio
from msgspec.structs import replace

from cyxnode.protocol.envelope.envelope import open_any
from cyxnode.scheduler.peers.service import PresenceService
from support.market.conversation_world import conversations
from support.market.offers import gpu_offer
from support.network.sample_messages import OFFERED

VISION = replace(OFFERED, context_length=262_144, image_tokens=256, thinking=True)


async def test_a_buyer_gets_whole_offers_and_never_a_new_model_without_its_details(autojump_clock):
    models = [VISION]

    def capability(sequence, now_ms):
        return gpu_offer(sequence=sequence, sent_at_ms=now_ms, models=tuple(models))

    async with conversations() as world:
        worker, buyer = (world.offices[name].party for name in ("worker", "buyer"))
        provider = PresenceService(worker.wire, worker.randomness, (), capability)
        await world.nursery.start(provider.run)
        view = PresenceService(buyer.wire, buyer.randomness, worker.wire.transport.addresses(), None)
        await view.exchange.survey()
        assert view.alive()[worker.me].models == (VISION,)
        gossiped = open_any(provider.own_record, worker.wire.genesis).message
        assert gossiped.models == (replace(OFFERED, context_length=65_536),)

        models.append(replace(VISION, model=bytes(32)))
        await trio.sleep(1)
        await provider.announce_capability()
        await view.exchange.ask(worker.me)
        assert view.alive()[worker.me].models == (VISION,) and not view.exchange.is_fresh(b"")
        await view.exchange.survey()
        assert view.alive()[worker.me].models == tuple(models) and view.exchange.is_fresh(b"")
