"""A job can be listed and cancelled from its submission on, by any process of its identity, and that holds."""

import msgspec
import pytest
import trio

from cyxnode.client.programs import ProgramFiles, cancel_file
from cyxnode.client.requester import cancelling
from cyxnode.client.requester.client import _submit_and_wait_for_worker
from cyxnode.client.runs.driver import Driver
from cyxnode.client.runs.hosts import SessionHost
from cyxnode.client.runs.plan import RunPlan
from cyxnode.protocol.errors import DiskFull, LocalError
from cyxnode.scheduler.buyer.auction.sellers import Sellers
from cyxnode.scheduler.buyer.draft import RunCancelled
from cyxnode.scheduler.buyer.log.job_log import last_number
from cyxnode.scheduler.buyer.log.stops import store_stop
from cyxnode.scheduler.buyer.plan import PREFIX as PLAN_PREFIX
from cyxnode.scheduler.contract.records import PREFIX as CONTRACTS_PREFIX
from cyxnode.simulation.world.owners import pause_node
from cyxnode.simulation.world.suspension import suspended
from cyxnode.simulation.world.world import REAL_BALANCE
from support.market.group_world import STEP_S, until
from support.market.node_world import sample_request
from support.market.old_journals import migrate_from_version_4
from support.market.session_world import open_session_world

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("error:the cancellation")]
STEPS = 2_400
HOURS_S = 12 * 3_600


async def start_job(scene, steps=STEPS):
    """Return a process and the id of its job, which has run for a few seconds."""
    process = await scene.start_process()
    name = await _submit_and_wait_for_worker(process.session, sample_request(steps))
    await trio.sleep(5)
    return process, name


async def check_stopped(scene, name):
    """Leave the network alone for longer than the job takes, and check that it has ended after a small part."""
    await trio.sleep(1.5 * STEPS * STEP_S)
    assert [contract.closed for contract in scene.contracts] == [True] and scene.paid_steps < STEPS / 2
    result = await (await scene.start_process()).session.result(name)
    assert (result.outcome, len(scene.contracts)) == ("cancelled", 1)


@pytest.mark.parametrize("network", ["group", "market"])
@pytest.mark.parametrize("follower", ["runs", "is suspended", "exits before it has noticed"])
async def test_a_second_process_cancels_a_job(autojump_clock, tmp_path, network, follower):
    async with open_session_world(network, tmp_path) as scene:
        first, name = await start_job(scene)
        if follower == "runs":
            store_stop(scene.buyer.journal, last_number(scene.buyer.journal))
            await trio.sleep(2)
            await first.close()
        elif follower == "is suspended":
            with suspended(first.task):
                second = await scene.start_process()
                await second.session.cancel_and_confirm(name)
                await second.close()
                await trio.sleep(STEPS * STEP_S)
            await first.close()
        else:
            store_stop(scene.buyer.journal, last_number(scene.buyer.journal))
            await first.close()
            next_command = await scene.start_process()
            await next_command.session.service.stops_attempted.wait()
            await next_command.close()
        await check_stopped(scene, name)


async def test_a_cancellation_that_reached_nobody_is_delivered_by_the_next_process(autojump_clock, tmp_path):
    async with open_session_world("group", tmp_path) as scene:
        process, name = await start_job(scene)
        worker = scene.worker
        scene.world.kill(worker)
        scene.world.stop_founder()
        with pytest.warns(UserWarning, match="has not reached its worker"), trio.move_on_after(1):  # Ctrl-C
            await process.session.cancel_and_confirm(name)
        await process.close()
        await scene.world.start_founder()
        next_command = await scene.start_process()
        await next_command.session.service.stops_attempted.wait()
        await next_command.close()
        await scene.world.start(worker)
        await check_stopped(scene, name)


async def test_a_cancellation_that_cannot_be_stored_is_an_error(autojump_clock, tmp_path, monkeypatch):
    def refuse(key, value):
        raise DiskFull("no space left", field="data dir")

    async with open_session_world("group", tmp_path) as scene:
        first, name = await start_job(scene)
        await first.close()
        second = await scene.start_process()
        monkeypatch.setattr(scene.buyer.journal, "put", refuse)
        with pytest.raises(LocalError, match=f"{name} is not cancelled"):
            await second.session.cancel_and_confirm(name)


async def test_a_follower_is_told_of_a_cancellation_although_the_disk_is_full(autojump_clock, tmp_path, monkeypatch):
    def refuse(journal, number):
        raise DiskFull("no space left", field="data dir")

    async with open_session_world("group", tmp_path) as scene:
        first, name = await start_job(scene)
        monkeypatch.setattr(cancelling, "store_stop", refuse)
        folder = first.session.folder
        cancelling.store_cancellation(
            folder, scene.buyer.journal, ProgramFiles(folder), first.session.job_index.find(name)
        )
        assert (await first.session.result(name)).outcome == "cancelled"


async def test_a_cancellation_is_not_called_delivered_while_an_award_may_have_started(autojump_clock, tmp_path):
    async with open_session_world("group", tmp_path) as scene:
        session = (await scene.start_process()).session
        name = await session.submit(sample_request(STEPS))
        while "award" not in session.job_index.find(name).evidence:  # noqa: ASYNC110
            await trio.sleep(0.001)
        scene.world.stop_founder()
        await session.cancel(name)
        assert not session.are_cancellations_delivered()
        await scene.world.start_founder()
        assert (await session.ended(name)).outcome == "cancelled" and session.are_cancellations_delivered()


async def test_an_interrupted_submission_pays_nothing_although_its_client_closes_at_once(autojump_clock, tmp_path):
    async with open_session_world("group", tmp_path) as scene:
        for number in range(2):
            rival = await scene.start_process(scene.world.new_peer(f"rival{number}", micro_cyx=REAL_BALANCE))
            await _submit_and_wait_for_worker(rival.session, sample_request(800))
        process = await scene.start_process()
        with trio.move_on_after(15):
            await _submit_and_wait_for_worker(process.session, sample_request(600).with_terms(wait_s=HOURS_S))
        await process.close()
        await trio.sleep(120)
        assert [(contract.closed, contract.paid_units) for contract in scene.contracts] == [(True, 0)]


async def submit_directly(session, request):
    await session.submit(request)


async def submit_as_a_command(session, request):
    await Driver(SessionHost(session)).start(RunPlan(request))


@pytest.mark.parametrize("submit", [submit_directly, submit_as_a_command])
@pytest.mark.parametrize(
    ("outage", "blocker"), [("providers", ("no provider", "owner")), ("chain", ("chain", "founder"))]
)
async def test_a_job_without_a_price_is_listed_and_cancelled_by_its_name(
    autojump_clock, tmp_path, submit, outage, blocker
):
    request = sample_request(100).with_terms(name="night", wait_s=HOURS_S)
    async with open_session_world("group", tmp_path) as scene, trio.open_nursery() as nursery:
        first = await scene.start_process()
        second = await scene.start_process()
        if outage == "chain":
            scene.world.stop_founder()
        else:
            for peer in scene.world.peers:
                scene.world.kill(peer)
            await trio.sleep(60)

        async def wait_in_vain():
            with pytest.raises(RunCancelled):
                await submit(first.session, request)

        nursery.start_soon(wait_in_vain)
        await trio.sleep(60)
        [summary] = await second.session.summaries(5)
        assert (summary.job_id, summary.job_state) == ("draft-1", "submitted")
        assert (summary.activity.blocker.cause, summary.activity.blocker.ended_by) == blocker
        await second.session.cancel_and_confirm("night")
        await until(lambda: second.session.job_index.find("night").outcome == "cancelled")
    assert not scene.contracts


async def test_a_name_is_free_again_after_its_submission_was_refused_or_cancelled(autojump_clock, tmp_path):
    request = sample_request(100).with_terms(name="night")
    async with open_session_world("group", tmp_path) as scene:
        session = (await scene.start_process()).session
        with pytest.raises(LocalError, match="max_cost"):
            await session.submit(request.with_terms(max_cost=1))
        assert not await session.summaries(5)

        async def cancel_soon():
            await trio.sleep(10)
            await session.cancel_and_confirm("night")

        scene.world.stop_founder()
        session.nursery.start_soon(cancel_soon)
        with pytest.raises(RunCancelled):
            await session.submit(request.with_terms(wait_s=HOURS_S))
        await scene.world.start_founder()
        name = await session.submit(request)
        with pytest.raises(LocalError, match="max_cost"):
            await session.submit(sample_request(100).with_terms(max_cost=1))
        assert (await session.result("night")).job == name
        assert [summary.job_id for summary in await session.summaries(1)] == [name]


async def test_a_wait_for_the_faucet_outlasts_an_outage_of_the_chain(autojump_clock, tmp_path):
    async with open_session_world("group", tmp_path) as scene, trio.open_nursery() as nursery:
        buyer = scene.buyer = scene.world.new_peer("newcomer")
        real_faucet = scene.world.ports(buyer).faucet
        is_refilled = False

        async def faucet(micro_cyx):
            scene.world.founder.check_awake()
            return await real_faucet(micro_cyx) if is_refilled else "this home has had its share for today"

        session = (await scene.start_process(faucet=faucet)).session
        nursery.start_soon(session.submit, sample_request(200).with_terms(name="night", wait_s=HOURS_S))
        await trio.sleep(20)
        assert session.job_index.find("night").blocker.cause == "faucet"
        scene.world.stop_founder()
        await trio.sleep(70)
        assert session.job_index.find("night").blocker.cause == "chain"
        await scene.world.start_founder()
        is_refilled = True
        assert (await session.ended("night")).outcome == "completed"


@pytest.mark.parametrize(("obstacle", "ended_by"), [("a rival's job", "time"), ("a pause", "owner")])
async def test_an_auction_that_waits_for_a_busy_node_shows_who_can_end_that(
    autojump_clock, tmp_path, obstacle, ended_by
):
    async with open_session_world("market", tmp_path) as scene:
        worker = scene.world.peers[0]
        request = sample_request(STEPS).with_terms(sellers=Sellers(only=frozenset({worker.node_id})))
        session = (await scene.start_process()).session
        quote = await session.service.priced(request.with_terms(wait_s=HOURS_S))
        if obstacle == "a pause":
            pause_node(scene.world, worker)
        else:
            rival = await scene.start_process(scene.world.new_peer("rival", micro_cyx=REAL_BALANCE))
            await _submit_and_wait_for_worker(rival.session, request)
        name = await session.submit(quote)
        await trio.sleep(20)
        blocker = (await session.summary(name)).activity.blocker
        assert (blocker.cause, blocker.ended_by) == ("busy", ended_by)


def store_as_release_0_7(journal, key, **fields):
    journal.put(key, msgspec.msgpack.encode(msgspec.msgpack.decode(journal.get(key)) | fields))
    migrate_from_version_4(journal)


@pytest.mark.parametrize("place", ["plan", "contract"])
async def test_a_cancellation_that_release_0_7_has_stored_holds(autojump_clock, tmp_path, place):
    async with open_session_world("group", tmp_path) as scene:
        first, name = await start_job(scene)
        await first.close()
        journal = scene.buyer.journal
        if place == "plan":
            store_as_release_0_7(journal, PLAN_PREFIX + (1).to_bytes(8), stop={"outcome": "cancelled", "reason": ""})
        else:
            store_as_release_0_7(journal, CONTRACTS_PREFIX + scene.contracts[0].job, cancelled=True)
        session = (await scene.start_process()).session
        assert (await session.summary(name)).job_state == "cancelling"
        assert (await session.result(name)).outcome == "cancelled" and scene.paid_steps < STEPS / 2


async def test_a_running_process_of_release_0_7_can_cancel_and_is_told_of_a_cancellation(autojump_clock, tmp_path):
    async with open_session_world("group", tmp_path) as scene:
        first, name = await start_job(scene)
        cancel_file(first.session.folder, 1).touch()
        assert (await first.session.result(name)).outcome == "cancelled"
        name = await _submit_and_wait_for_worker(first.session, sample_request(STEPS))
        with suspended(first.task):
            await (await scene.start_process()).session.cancel_and_confirm(name)
            assert cancel_file(first.session.folder, 2).exists()
