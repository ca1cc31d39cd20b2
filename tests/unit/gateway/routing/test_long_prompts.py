"""A slow node takes minutes to read a long prompt."""

from __future__ import annotations

from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest
import trio

from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.units import JobId
from cyxnode.scheduler.buyer.auction.sellers import ANYBODY
from support.gateway.gateway_lines import open_router, say, workers
from support.market.conversation_world import MODEL
from support.serving.simulated_models import SimulatedModels

pytestmark = pytest.mark.slow


class SlowPrefill(SimulatedModels):
    """Reading the prompt "long" takes `prefill_s`, after a wait of `queue_s` for the first such session."""

    def __init__(self, prefill_s, queue_s):
        super().__init__([(MODEL, 400_000)])
        self.prefill_s = prefill_s
        self.queue_s = queue_s

    @asynccontextmanager
    async def session(self, model, task):
        is_long = task.prompts == ("long",)
        if is_long:
            await trio.sleep(self.queue_s.pop() if self.queue_s else 0)
        async with super().session(model, task) as session:

            async def generate(emit):
                await trio.sleep(self.prefill_s * is_long)
                return await session.generate(emit)

            yield SimpleNamespace(generate=generate, check=session.check)


async def test_the_buyer_waits_for_the_prefill(autojump_clock):
    async with open_router(serve=lambda _: SlowPrefill(250, [])) as (router, _):
        start_time = trio.current_time()
        assert (await say(router, "long", tokens=3)).generated_tokens == 3
        assert trio.current_time() - start_time < 280


async def test_a_waiting_request_gets_a_node_that_has_become_free(autojump_clock):
    """The pool's only connection stays busy, so no event follows the failed purchase."""
    async with open_router(serve=lambda _: SlowPrefill(250, [])) as (router, world), trio.open_nursery() as nursery:
        _, *others = world.nodes.values()
        job = JobId(b"of somebody else")
        assert all(node.leaser.take(job, "train", b"") for node in others)
        nursery.start_soon(say, router, "long")
        await trio.sleep(30)
        (busy_worker,) = workers(router)
        with trio.move_on_after(90):  # Its purchase fails, so the model counts as sold out.
            await say(router, "short")
        pool = router.router.connector.pool_of(await router.market.find("sim"))
        while pool.purchases:
            await pool.changed.wait()
        assert pool.sold_out_until(ANYBODY)
        for node in others:
            del node.leaser.active_leases[job]
        assert (await say(router, "short", tokens=3)).worker != busy_worker
        nursery.cancel_scope.cancel()


async def test_a_prompt_that_takes_too_long_is_refused_once_and_blames_nobody(autojump_clock):
    async with open_router(serve=lambda _: SlowPrefill(1_000, [])) as (router, _):
        worker = (await say(router, "short", tokens=3)).worker
        start_time = trio.current_time()
        with pytest.raises(LocalError, match="shorten the prompt"):
            await say(router, "long", tokens=3)
        assert trio.current_time() - start_time < 300
        assert (await say(router, "short", tokens=3)).worker == worker


async def test_a_prompt_is_tried_again_if_it_mostly_waited_for_the_model(autojump_clock):
    queue_s = [270]
    async with open_router(serve=lambda _: SlowPrefill(60, queue_s)) as (router, _):
        assert (await say(router, "long", tokens=3)).generated_tokens == 3
        assert not queue_s
