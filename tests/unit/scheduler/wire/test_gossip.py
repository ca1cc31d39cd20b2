"""Batching of gossip records: the batching window, cancellation and deduplication."""

from __future__ import annotations

import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import msgspec
import trio

from cyxnode.p2p.memory.network import MemoryNetwork
from cyxnode.p2p.memory.transport import MemoryTransport
from cyxnode.protocol.envelope.envelope import Signed
from cyxnode.protocol.envelope.gossip import TRADE_KINDS, pack, unpack
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.limits.shared import GOSSIP_RECORDS_MAX, GOSSIP_WINDOW_S
from cyxnode.protocol.messages.trade import NoBid, Reason
from cyxnode.scheduler.wire.wire import Wire
from cyxnode.simulation.world.clock import VirtualClock

GENESIS = bytes(32)
TOPIC = "cyx/1/trade/00"


def no_bid(number: int) -> NoBid:
    return NoBid(job=number.to_bytes(32, "big"), reason=Reason.BUSY, hint="")


@asynccontextmanager
async def gossip_pair() -> AsyncIterator[tuple[Wire, Wire, list[int], list[int]]]:
    """Yield a publisher, a subscriber, the record count of each sent message, and the received job numbers."""
    network = MemoryNetwork(random.Random(1))
    keys = [KeyPair(bytes([number]) * 32) for number in (1, 2)]
    near, far = (MemoryTransport(network, key.node_id) for key in keys)
    messages: list[int] = []
    received_jobs: list[int] = []
    publish = near.publish

    async def count_records(topic: str, data: bytes) -> None:
        messages.append(len(unpack(data)))
        await publish(topic, data)

    near.publish = count_records
    speaker, listener = (Wire(t, key, GENESIS, VirtualClock()) for t, key in zip((near, far), keys, strict=True))

    def on_message(signed: Signed[msgspec.Struct]) -> None:
        assert isinstance(signed.message, NoBid)
        received_jobs.append(int.from_bytes(signed.message.job, "big"))

    async with network.run(), near.run(), far.run(), listener.subscribe(TOPIC, TRADE_KINDS, on_message):
        await near.connect(far.addresses()[0])
        yield speaker, listener, messages, received_jobs


async def test_concurrent_records_share_a_message(autojump_clock: object) -> None:
    async with gossip_pair() as (speaker, _, messages, received_jobs):
        async with trio.open_nursery() as nursery:
            for number in range(5):
                nursery.start_soon(speaker.publish, TOPIC, no_bid(number))
        await trio.sleep(1)
        await speaker.publish(TOPIC, no_bid(5))
        await trio.sleep(1)
        assert messages == [5, 1] and sorted(received_jobs) == list(range(6))


async def test_delayed_records_are_sent_with_the_next_urgent_one(autojump_clock: object) -> None:
    async with gossip_pair() as (speaker, _, messages, received_jobs):
        async with trio.open_nursery() as nursery:
            for number in range(3):
                nursery.start_soon(
                    lambda n=number: speaker.post(TOPIC, speaker.seal(no_bid(n)), window_s=GOSSIP_WINDOW_S)
                )
            await trio.sleep(GOSSIP_WINDOW_S / 2)
            before = trio.current_time()
            await speaker.publish(TOPIC, no_bid(3))
            assert trio.current_time() == before, "nothing that is in a hurry waits"
        assert trio.current_time() == before + GOSSIP_WINDOW_S / 2
        await trio.sleep(1)
        assert messages == [4] and sorted(received_jobs) == [0, 1, 2, 3]


async def test_many_records_make_several_messages(autojump_clock: object) -> None:
    async with gossip_pair() as (speaker, _, messages, received_jobs):
        records = [speaker.seal(no_bid(number)) for number in range(2 * GOSSIP_RECORDS_MAX + 1)]
        await speaker.post(TOPIC, *records)
        await trio.sleep(1)
        assert messages == [GOSSIP_RECORDS_MAX, GOSSIP_RECORDS_MAX, 1]
        assert received_jobs == list(range(len(records)))


async def test_a_cancelled_publisher_loses_only_its_own_record(autojump_clock: object) -> None:
    async with gossip_pair() as (speaker, _, messages, received_jobs):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(lambda: speaker.post(TOPIC, speaker.seal(no_bid(1)), window_s=GOSSIP_WINDOW_S))
            with trio.move_on_after(GOSSIP_WINDOW_S / 2):
                await speaker.post(TOPIC, speaker.seal(no_bid(2)), window_s=GOSSIP_WINDOW_S)
            with trio.CancelScope() as scope:
                scope.cancel()
                await speaker.publish(TOPIC, no_bid(3))
        await trio.sleep(1)
        assert received_jobs == [1] and messages == [1]


async def test_a_duplicate_record_is_delivered_once(autojump_clock: object) -> None:
    async with gossip_pair() as (speaker, _, messages, received_jobs):
        first = speaker.seal(no_bid(1))
        second = speaker.seal(no_bid(2))
        for records in ([first], [first, second], [second]):
            await speaker.transport.publish(TOPIC, pack(records))
            await trio.sleep(1)
        assert messages == [1, 2, 1] and received_jobs == [1, 2]


async def test_all_records_of_a_message_are_delivered_in_order_and_once(autojump_clock: object) -> None:
    async with gossip_pair() as (speaker, listener, _, _):
        topic = TOPIC + "00"
        jobs = list[int]()

        def on_message(signed: Signed[NoBid]) -> None:
            jobs.append(int.from_bytes(signed.message.job, "big"))

        async with listener.subscribe(topic, TRADE_KINDS, on_message):
            await trio.sleep(1)
            await speaker.post(topic, *(speaker.seal(no_bid(number)) for number in range(4)))
            await speaker.publish(topic, no_bid(3))
            await speaker.publish(topic, no_bid(4))
            await trio.sleep(1)
        assert jobs == [0, 1, 2, 3, 4]
