"""What a buyer is told about a script's start, with real services in virtual time."""

import os

import pytest
import trio
from msgspec import structs

from cyxnode.cli.market import node_lines
from cyxnode.client.network.display import Display
from cyxnode.client.requester.session import JobSession
from cyxnode.extensions.scripts.buyer.logs import LogReader
from cyxnode.extensions.scripts.buyer.script_command import script_command
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.units import base58
from cyxnode.scheduler.buyer.log.commands import read_command
from cyxnode.scheduler.wire.supervision import plain_nursery
from support.market.group_world import until
from support.market.node_world import sample_request
from support.market.script_world import DETAILS, open_script_group, sleeping_script

pytestmark = pytest.mark.slow


async def test_no_job_behind_a_script_takes_its_time_limit_for_the_wait(autojump_clock, tmp_path):
    async with open_script_group() as (group, peer):
        for _ in peer.compute.slots:
            await group.detach(sleeping_script(1_000))
        await trio.sleep(100)
        async with group.command() as (service, _), plain_nursery() as nursery:
            for request in (sleeping_script(1), sample_request()):
                estimate = await JobSession(service, nursery, tmp_path).estimate(request)
                assert (estimate.starts_in_s, estimate.is_paused) == (None, False)
                assert "starts when the jobs ahead of it have ended" in str(estimate)
                assert await service.providers.earliest_start_s(request) == 0
            offer = structs.replace(service.presence.alive()[peer.node_id], free_at_ms=2**52)
            assert node_lines([(peer.node_id, offer)], Display(service.party.policy))[1].endswith("see `cyxnode queue`")


async def test_a_job_behind_a_training_still_gets_an_estimate(autojump_clock, tmp_path):
    async with open_script_group() as (group, peer):
        for _ in peer.compute.slots:
            await group.detach(sample_request(12_000))
        await trio.sleep(100)
        async with group.command() as (service, _), plain_nursery() as nursery:
            estimate = await JobSession(service, nursery, tmp_path).estimate(sleeping_script(1))
            assert "starts in about" in str(estimate)
            assert 300 < await service.providers.earliest_start_s(sample_request()) < 900


async def test_a_node_full_of_results_names_the_commands_that_free_it(autojump_clock):
    async with open_script_group() as (group, peer):
        peer.kind_host.sandbox.outputs = {"model": os.urandom(12_000_000)}
        peer.node.data.store._inventory.quota_bytes = 10_000_000
        job = await group.detach(sleeping_script(5, details=DETAILS))
        await until(lambda: job.contract.closed)
        async with group.command() as (service, run):
            result = await run.run(await service.priced(sleeping_script(6, details=DETAILS)))
    assert "1 node without room for another script" in result.reason
    assert f"`cyxnode job discard {base58(job.id)[:10]}`" in result.reason
    assert "(fix: fetch or discard that result" in result.reason


async def test_a_node_with_too_little_room_is_freed_by_the_same_commands(autojump_clock):
    async with open_script_group() as (group, peer):
        peer.node.data.store._inventory.quota_bytes = 1_500_000
        await trio.sleep(100)
        async with group.command() as (service, _):
            with pytest.raises(LocalError, match=r"offers 1 MB.*download or discard it, and `cyxnode job list`"):
                await service.priced(sleeping_script(1))


async def test_a_submission_stores_its_command_and_that_of_release_0_7_is_found(autojump_clock, tmp_path):
    async with open_script_group() as (group, _):
        old_job = await group.detach(sleeping_script(7))
        assert script_command(old_job.log).line == "train.py 7 0"
        async with group.command() as (service, _), plain_nursery() as nursery:
            session = JobSession(service, nursery, tmp_path)
            job_log = await session.ended(await session.submit(sleeping_script(8)))
            assert read_command(job_log.journal, job_log.number).command == ("train.py", "8", "0")


async def test_following_a_tail_neither_loses_nor_repeats_output(autojump_clock, tmp_path):
    async with open_script_group() as (group, peer):
        job = await group.detach(sleeping_script(100))
        await until(lambda: peer.kind_host.sandbox.running)
        logs = peer.kind_host.sandbox.logs
        logs[job.id] += b"early\n" * 100_000 + b"last\ncaf\xc3"
        async with group.command() as (service, _), plain_nursery() as nursery:
            session = JobSession(service, nursery, tmp_path)
            reader = LogReader(base58(job.id), follows=True, tail=2)
            assert await session.read_log(reader) == "last\ncaf"
            logs[job.id] += b"\xa9\nnext\n"
            assert await session.read_log(reader) == "é\nnext\n"
