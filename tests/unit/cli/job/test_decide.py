"""`cyxnode job accept` and `job retry`, with their session on a simulated network."""

import json
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import asynccontextmanager, nullcontext
from pathlib import Path
from queue import SimpleQueue

import pytest
import trio

from cyxnode.client.requester.session import JobSession
from cyxnode.executor.inprocess.hash_chain import Misbehavior
from cyxnode.scheduler.buyer.auction.sellers import Sellers
from cyxnode.scheduler.wire.supervision import plain_nursery
from support.market.laptop_world import open_laptop
from support.market.node_world import sample_request


@pytest.fixture
def open_buyer(command, home, monkeypatch):
    """Yield a laptop, its session, and a function that runs `cyxnode job` on it."""

    @asynccontextmanager
    async def open_context():
        requests = SimpleQueue()

        def show_session(account, work, job_log):
            answer = Future()
            requests.put((work, answer))
            return answer.result()

        async def job(*arguments):
            with ThreadPoolExecutor(1) as pool:
                outcome = pool.submit(command, "job", *arguments)
                outcome.add_done_callback(lambda _: requests.put(None))
                for work, answer in iter(requests.get, None):  # This blocks, so the command takes no virtual time.
                    try:
                        answer.set_result(await work(session))
                    except BaseException as error:
                        answer.set_exception(error)
            return outcome.result()

        monkeypatch.setattr("cyxnode.cli.job.decide.show_session", show_session)
        monkeypatch.setattr(
            "cyxnode.client.requester.job_index.open_job_index", lambda *_: nullcontext(session.job_index)
        )
        async with open_laptop(2, private=True) as laptop, plain_nursery() as nursery:
            await laptop.world.open_requester(laptop.peer, lambda event: None)
            session = JobSession(laptop.peer.service, nursery, home / "requester")
            await trio.sleep(6)
            with trio.fail_after(600):
                yield laptop, session, job
            nursery.cancel_scope.cancel()

    return open_context


async def test_accept_pays_for_the_work_whose_juror_has_left(autojump_clock, open_buyer):
    async with open_buyer() as (laptop, session, job):
        job_id = await session.submit(sample_request(400).with_terms(name="night"))
        await trio.sleep(8)
        too_early = await job("accept", "night")
        assert too_early.code == 2 and "no computed instalment" in too_early.err
        assert "nothing to retry: its worker still has the job" in (await job("retry", "night")).err
        laptop.world.kill(next(peer for peer in laptop.world.peers if peer is not laptop.worker()))
        await trio.sleep(150)
        assert (await session.summary(job_id)).activity.state == "waiting for a juror"
        refusal = (await job("retry", "night")).err
        assert "nothing to retry: its work waits for jurors" in refusal and f"job accept {job_id}" in refusal
        accepted = await job("accept", "night", "--json")
        output = json.loads(accepted.out.splitlines()[-1])
        assert accepted.code == 0 and "400 units in 1 instalment" in accepted.err
        assert (output["accepted"]["units"], output["verification"]["verdict"]) == (400, "not verified")
        assert Path(output["weights"]).stem == job_id
        assert "has ended: settled" in (await job("accept", "night")).err


async def test_retry_admits_the_failed_workers_only_when_it_is_told_to(autojump_clock, open_buyer):
    async with open_buyer() as (laptop, session, job):
        worker = laptop.world.peers[0]
        worker.compute.lies = Misbehavior(false_share=1.0)
        request = sample_request(100).with_terms(sellers=Sellers(only=frozenset({worker.node_id})))
        job_id = await session.submit(request, detach=True)
        await trio.sleep(30)
        session.jobs.clear()  # The command's session has not submitted the job.
        assert (await session.summary(job_id)).activity.state == "stopped"
        worker.compute.lies = Misbehavior()
        assert "--same-workers" in (await job("retry", job_id[:6])).err
        assert (await session.summary(job_id)).activity.next_command == f"cyxnode job retry {laptop.job_log.name[:10]}"
        retried = await job("retry", job_id[:6], "--same-workers", "--no-jury")
        assert retried.code == 0, retried.err
        assert "status        completed" in retried.out and "not verified" in retried.out
