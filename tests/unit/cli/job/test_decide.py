"""`cyxnode job accept` and `job retry`, with their session on a simulated network."""

import json
import math
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, nullcontext
from pathlib import Path

import pytest
import trio

from cyxnode.client.requester.session import JobSession
from cyxnode.executor.inprocess.hash_chain import Misbehavior
from cyxnode.scheduler.buyer.pausing import JobStopped
from cyxnode.scheduler.wire.supervision import plain_nursery
from laptop_world import open_laptop
from node_world import wish


@pytest.fixture
def open_buyer(command, home, monkeypatch, autojump_clock):
    """Yield a laptop, its session, and a function that runs `cyxnode job` on it. Only the session lets time pass."""

    @asynccontextmanager
    async def open_context():
        token = trio.lowlevel.current_trio_token()

        async def in_session(work):
            autojump_clock.autojump_threshold = 0
            try:
                return await work(session)
            finally:
                autojump_clock.autojump_threshold = math.inf

        async def job(*arguments):
            autojump_clock.autojump_threshold = math.inf
            has_ended = trio.Event()
            with ThreadPoolExecutor(1) as pool:  # Virtual time would stand still for a thread of trio's.
                future = pool.submit(command, "job", *arguments)
                future.add_done_callback(lambda _: token.run_sync_soon(has_ended.set))
                await has_ended.wait()
            autojump_clock.autojump_threshold = 0
            return future.result()

        monkeypatch.setattr(
            "cyxnode.cli.job.decide.show_session",
            lambda _, work, __: trio.from_thread.run(in_session, work, trio_token=token),
        )
        monkeypatch.setattr(
            "cyxnode.client.requester.job_index.open_job_index", lambda *_: nullcontext(session.job_index)
        )
        async with open_laptop(2, private=True) as laptop, plain_nursery() as nursery:
            await laptop.world.open_requester(laptop.peer, lambda event: None)
            session = JobSession(laptop.peer.service, nursery, home / "requester")
            await trio.sleep(6)
            yield laptop, session, job
            nursery.cancel_scope.cancel()

    return open_context


async def test_accept_pays_for_the_work_whose_juror_has_left(open_buyer):
    async with open_buyer() as (laptop, session, job):
        job_id = await session.submit(wish(400).with_terms(name="night"))
        await trio.sleep(8)
        too_early = await job("accept", "night")
        assert too_early.code == 2 and "no computed instalment" in too_early.err
        laptop.world.kill(next(peer for peer in laptop.world.peers if peer is not laptop.worker()))
        await trio.sleep(150)
        assert (await session.summary(job_id)).activity.state == "waiting for a juror"
        accepted = await job("accept", "night", "--json")
        output = json.loads(accepted.out.splitlines()[-1])
        assert accepted.code == 0 and "400 units in 1 instalment" in accepted.err
        assert (output["accepted"]["units"], output["verification"]["verdict"]) == (400, "not verified")
        assert Path(output["weights"]).stem == job_id
        assert "has ended: settled" in (await job("accept", "night")).err


async def test_retry_admits_the_failed_workers_only_when_it_is_told_to(open_buyer):
    async with open_buyer() as (laptop, session, job):
        providers = laptop.world.peers[:2]
        for peer in providers:
            peer.compute.lies = Misbehavior(false_share=1.0)
        job_id = await session.submit(wish(100))
        with pytest.raises(JobStopped):
            await session.ended(job_id)
        activity = (await session.summary(job_id)).activity
        assert (activity.state, activity.next_command) == ("stopped", f"cyxnode job retry {laptop.told.name[:10]}")
        for peer in providers:
            peer.compute.lies = Misbehavior()
        assert "--same-workers" in (await job("retry", job_id[:6])).err
        retried = await job("retry", job_id[:6], "--same-workers")
        assert retried.code == 0 and "status        settled" in retried.out and "approved by jurors" in retried.out
