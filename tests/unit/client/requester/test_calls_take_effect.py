"""A call of the Python client that has returned has taken effect, even if its process exits right afterwards."""

from contextlib import asynccontextmanager

import pytest
import trio

from cyxnode.client.limits import CANCEL_TIMEOUT_S
from cyxnode.client.requester.client import _submit_and_wait_for_worker
from cyxnode.client.requester.session import JobSession
from cyxnode.protocol.errors import ChainUnreachable
from cyxnode.scheduler.buyer.auction.sale import Sale
from cyxnode.scheduler.wire.supervision import plain_nursery
from support.market.group_world import HANG_S, open_group, until
from support.market.node_world import sample_request


@asynccontextmanager
async def short_session(group, folder):
    """Yield the session of a new process, which exits as soon as the block ends."""
    async with group.command() as (service, _), plain_nursery() as nursery:
        yield JobSession(service, nursery, folder)
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("is_worker_on", [True, False])
async def test_a_cancelled_job_stops_although_its_client_exits(autojump_clock, tmp_path, is_worker_on):
    async with open_group() as (group, worker):
        job = await group.detach(sample_request(4_000))
        await job.reach(100)
        if not is_worker_on:
            group.world.kill(worker)
        async with short_session(group, tmp_path) as session:
            await session.cancel_and_confirm(job.log.name)
        if not is_worker_on:
            await group.world.start(worker)
        await until(lambda: job.contract.closed)
        assert job.contract.paid_units < 2_000


@pytest.mark.parametrize("delay_s", [0, 0.1])
async def test_submit_raises_what_has_kept_its_job_from_a_contract(autojump_clock, tmp_path, monkeypatch, delay_s):
    async def fail(sale):
        await trio.sleep(delay_s)
        raise ChainUnreachable("the chain is off")

    async with open_group() as (group, _), short_session(group, tmp_path) as session:
        monkeypatch.setattr(Sale, "run", fail)
        with pytest.raises(ChainUnreachable):
            await _submit_and_wait_for_worker(session, sample_request())


async def test_a_cancellation_that_reaches_nobody_warns_and_is_delivered_later(autojump_clock, tmp_path):
    async with open_group() as (group, worker), short_session(group, tmp_path) as session:
        name = await _submit_and_wait_for_worker(session, sample_request(4_000))
        group.world.kill(worker)
        group.world.stop_founder()
        with trio.fail_after(CANCEL_TIMEOUT_S + 1), pytest.warns(UserWarning, match="has not reached its worker"):
            await session.cancel_and_confirm(name)
        await group.world.start_founder()
        with trio.fail_after(HANG_S):
            await session.jobs[0].run.stop_handled.wait()
        assert (await session.service.party.ledger.contract(session.job_index.find(name).job)).notice_slot


async def test_a_job_that_is_cancelled_while_it_is_being_detached_stops(autojump_clock, tmp_path):
    async with open_group() as (group, _):
        async with short_session(group, tmp_path) as session:
            name = await session.submit(sample_request(4_000), detach=True)
            await session.wait_until_handed_over(name)
            await session.cancel_and_confirm(name)
        await until(lambda: all(contract.closed for contract in group.auditor.contracts.values()))
        assert [contract.paid_units < 2_000 for contract in group.auditor.contracts.values()] == [True]
