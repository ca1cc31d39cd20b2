"""One subscription for all who listen to a pool under one key, for as long as anybody does."""

from __future__ import annotations

import msgspec
import trio

from cyxnode.protocol.envelope.envelope import Signed
from cyxnode.protocol.envelope.gossip import trade_topic
from cyxnode.protocol.messages.trade import NoBid, Reason
from cyxnode.scheduler.contract.market import MarketTopics
from support.market.sale_world import POOL, world


async def test_listeners_come_and_go_and_none_misses_or_hears_twice(autojump_clock: object) -> None:
    async with world() as made:
        speaker, listener = await made.party(), await made.party()
        floor, first, second = MarketTopics(listener), list[object](), list[object]()

        async def say(number: int) -> None:
            await speaker.wire.publish(trade_topic(POOL), NoBid(job=bytes([number]) * 32, reason=Reason.BUSY, hint=""))
            await trio.sleep(0.1)

        def into(heard: list[object]) -> object:
            return lambda signed: heard.append(signed.message.job[0])

        def broken(signed: Signed[msgspec.Struct]) -> None:
            raise ValueError("a listener's defect")

        async with floor.subscribe(POOL, broken), floor.subscribe(POOL, into(first)):  # type: ignore[arg-type]
            await say(1)
            async with floor.subscribe(POOL, into(second)):  # type: ignore[arg-type]
                await say(2)
            await say(3)
        async with floor.subscribe(POOL, into(second)):  # type: ignore[arg-type]
            await say(4)  # joined again in the same moment in which it was left
        await say(5)
        assert (first, second) == ([1, 2, 3], [2, 4])
        assert not floor._pools
