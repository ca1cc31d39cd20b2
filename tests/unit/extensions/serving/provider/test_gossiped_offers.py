"""A capability record carries whole model offers."""

from msgspec.structs import replace

from cyxnode.protocol.envelope.envelope import open_any, seal
from cyxnode.protocol.limits.compute import MODELS_OFFERED_MAX
from cyxnode.protocol.limits.shared import GOSSIP_MESSAGE_MAX_BYTES
from cyxnode.scheduler.peers.service import PresenceService
from support.market.conversation_world import conversations
from support.market.offers import gpu_offer
from support.network.sample_messages import GENESIS, KEY, OFFERED

VISION = replace(OFFERED, context_length=262_144, image_tokens=256, thinking=True)


async def test_a_buyer_gets_whole_offers_from_the_capability_record(autojump_clock):
    def capability(sequence, now_ms):
        return gpu_offer(sequence=sequence, sent_at_ms=now_ms, models=(VISION,))

    async with conversations() as world:
        worker, buyer = (world.offices[name].party for name in ("worker", "buyer"))
        provider = PresenceService(worker.wire, worker.randomness, (), capability)
        await world.nursery.start(provider.run)
        view = PresenceService(buyer.wire, buyer.randomness, worker.wire.transport.addresses(), None)
        await view.exchange.survey()
        assert view.alive()[worker.me].models == (VISION,)
        assert open_any(provider.own_record, worker.wire.genesis).message.models == (VISION,)


def test_a_record_with_the_most_offers_fits_into_gossip():
    record = gpu_offer(models=(replace(VISION, name="m" * 64, engine="llama.cpp/1/1"),) * MODELS_OFFERED_MAX)
    assert len(seal(KEY, GENESIS, record)) < GOSSIP_MESSAGE_MAX_BYTES // 8
