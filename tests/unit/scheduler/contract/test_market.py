"""All listeners of a pool on one node share a subscription, which ends with the last listener."""

from __future__ import annotations

import msgspec
import trio

from cyxnode.protocol.envelope.envelope import Signed
from cyxnode.protocol.envelope.gossip import trade_topic
from cyxnode.protocol.messages.trade import NoBid, Reason
from cyxnode.scheduler.contract.market import MarketTopics
from support.market.sale_world import POOL, world


async def test_each_listener_gets_every_message_once_while_subscribed(autojump_clock: object) -> None:
    async with world() as market:
        speaker = await market.party()
        listener = await market.party()
        topics = MarketTopics(listener)
        first = list[object]()
        second = list[object]()

        async def publish(number: int) -> None:
            await speaker.wire.publish(trade_topic(POOL), NoBid(job=bytes([number]) * 32, reason=Reason.BUSY, hint=""))
            await trio.sleep(0.1)

        def into(jobs: list[object]) -> object:
            return lambda signed: jobs.append(signed.message.job[0])

        def broken(signed: Signed[msgspec.Struct]) -> None:
            raise ValueError("a listener's defect")

        async with topics.subscribe(POOL, broken), topics.subscribe(POOL, into(first)):  # type: ignore[arg-type]
            await publish(1)
            async with topics.subscribe(POOL, into(second)):  # type: ignore[arg-type]
                await publish(2)
            await publish(3)
        async with topics.subscribe(POOL, into(second)):  # type: ignore[arg-type]
            await publish(4)  # joined again in the same moment in which it was left
        await publish(5)
        assert (first, second) == ([1, 2, 3], [2, 4])
        assert not topics._pools
