"""The queue and the list of jobs follow detached jobs on a simulated network with a member list."""

from contextlib import aclosing
from types import SimpleNamespace

import pytest
import trio

from cyxnode.cli.job.queue import queue_lines
from cyxnode.cli.job.text import list_lines
from cyxnode.cli.job.watch import follow_blockers
from cyxnode.cli.submit.render import last_lines
from cyxnode.client.requester.result import read_result
from cyxnode.client.requester.session import JobSession
from cyxnode.gateway.jobs.looking import VisibleJobs, show_queue
from cyxnode.gateway.runs.catalogue import Catalogue
from cyxnode.node.status.members import with_activity
from cyxnode.node.status.status import JobRow
from cyxnode.p2p.memory.network import constant_latency
from cyxnode.scheduler.wire.supervision import plain_nursery
from cyxnode.simulation.world.world import BALANCE
from support.market.laptop_world import open_laptop
from support.market.node_world import sample_request


async def open_buyer(world, nursery, folder):
    folder.mkdir()
    peer = world.new_peer(folder.name, micro_cyx=BALANCE, home=folder.name)
    await world.open_requester(peer, lambda event: None)
    await trio.sleep(6)
    return JobSession(peer.service, nursery, folder / "requester")


async def detach(session, steps, name):
    return await session.ended(await session.submit(sample_request(steps).with_terms(name=name), detach=True))


async def states(session):
    await trio.sleep(5)
    return [summary.activity.state for summary in reversed(await session.summaries(9))]


@pytest.mark.slow
async def test_every_view_follows_detached_jobs_through_the_queue(autojump_clock, tmp_path):
    async with open_laptop(1, private=True) as laptop, plain_nursery() as nursery:
        world = laptop.world
        provider = world.peers[0]
        ada = await open_buyer(world, nursery, tmp_path / "ada")
        ben = await open_buyer(world, nursery, tmp_path / "ben")
        assert queue_lines(await ada.queue())[-1].startswith("No job is running or queued")
        await detach(ada, 2_000, "long")
        await detach(ben, 100, "secret")
        last_job = await detach(ada, 101, "short")
        assert last_lines(read_result(last_job, {}))[1].startswith("status        queued, second, ")
        assert await states(ada) == ["running", "queued"]

        queue = await ada.queue()
        jobs = [(job.member, job.own, job.name, job.activity.position) for job in queue.providers[0].jobs]
        assert jobs == [("ada", True, "long", None), ("ben", False, "", 1), ("ada", True, "short", 2)]
        assert all(part in queue_lines(queue)[3] for part in ("ada (you)", "short", "queued", "second, starts"))
        async with aclosing(follow_blockers(ben.service.party.wire, last_job.contract)) as stages:
            assert (await anext(stages)).delay.position == 2
        row = JobRow(job_id=last_job.name, role="bought", status="detached")
        assert with_activity(row, None, queue.providers).activity.position == 2
        ada.job_index.records.update(ada.job_index.record_of(last_job).id, key="guest")
        guest_key = SimpleNamespace(sees_all=False, record_key="guest")
        guest = VisibleJobs(ada, Catalogue(ada, SimpleNamespace(key=guest_key)))
        guest_jobs = (await show_queue(guest)).providers[0].jobs
        assert [job.job_id + job.member + job.name for job in guest_jobs[:2]] == ["", ""]
        assert guest_jobs[2].name == "short"

        slots = queue.providers[0].jobs[0].slots
        provider.node.pause(dict.fromkeys(slots, "a game is running"), slots)
        assert await states(ada) == ["paused", "queued"]
        assert queue_lines(await ben.queue())[0].endswith("paused, a game is running")

        world.kill(provider)
        began_s = trio.current_time()
        assert await states(ada) == ["worker offline"] * 2
        assert trio.current_time() - began_s < 10
        queue = await ben.queue()
        assert queue.providers[0].state == "offline"
        assert "does not answer, last seen at" in queue_lines(queue)[0]
        assert "offline" not in "\n".join(queue_lines(queue))

        await world.start(provider)
        await trio.sleep(150)
        assert await states(ada) == ["ready"] * 2
        assert f"cyxnode job result {last_job.name[:10]}" in list_lines(await ada.summaries(1))[2]


async def test_a_public_network_has_no_queue(autojump_clock, tmp_path):
    async with open_laptop(0) as laptop, plain_nursery() as nursery:
        session = await open_buyer(laptop.world, nursery, tmp_path / "ada")
        assert "no member list" in queue_lines(await session.queue())[0]


async def test_a_silent_provider_is_not_called_offline_while_nobody_relays(autojump_clock, tmp_path):
    async with open_laptop(1, private=True) as laptop, plain_nursery() as nursery:
        session = await open_buyer(laptop.world, nursery, tmp_path / "ada")
        await session.queue()
        laptop.world.kill(laptop.world.peers[0])
        laptop.world.stop_founder()
        await trio.sleep(40)
        (provider,) = (await session.queue()).providers
        assert provider.state == "unknown" and "without the bootstrap node's relay" in provider.detail


async def test_a_provider_is_listed_over_a_line_with_long_round_trips(autojump_clock, tmp_path, monkeypatch):
    async with open_laptop(1, private=True) as laptop, plain_nursery() as nursery:
        session = await open_buyer(laptop.world, nursery, tmp_path / "ada")
        ledger = session.service.party.ledger
        slot = ledger.slot

        async def far_slot():
            await trio.sleep(0.6)
            return await slot()

        monkeypatch.setattr(ledger, "slot", far_slot)
        monkeypatch.setattr(laptop.world.network, "_latency", constant_latency(2.5))  # stands for a new connection
        (provider,) = (await session.queue()).providers
        assert provider.state == "idle"
