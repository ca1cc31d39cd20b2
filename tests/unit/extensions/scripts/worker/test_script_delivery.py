"""A script's files stay on its worker until the buyer has them or gives them up, whatever happens to the job."""

import os

import pytest
import trio

from cyxnode.extensions.scripts.buyer.output import fetch_script_result
from cyxnode.node.owner.eviction import evict_by_prefix
from cyxnode.protocol.envelope.cid import cid_of
from cyxnode.protocol.errors import ExecutionFailed, Refusal
from cyxnode.protocol.messages.scripts import FilesReceived
from cyxnode.protocol.scripts import Continuation, ScriptExit, UploadDetails, read_script_result
from cyxnode.protocol.units import base58
from cyxnode.scheduler.buyer.log.phases import Outcome
from cyxnode.scheduler.buyer.result_release import release_result
from cyxnode.scheduler.wire.protocols import FILES_RECEIVED
from support.market.group_world import until
from support.market.node_world import MACHINE
from support.market.script_world import DETAILS, OUTPUT, open_script_group, sleeping_script

pytestmark = pytest.mark.slow
DAY_S = 86_400
MB = 10**6


def is_stored(peer, group, content):
    return peer.node.data.of_buyer(group.buyer.node_id).blobs.size(cid_of(content)) is not None


def limit_store(peer, quota_bytes):
    peer.node.data.store._inventory.quota_bytes = quota_bytes


def evict_all_that_may_go(peer):
    inventory = peer.node.data.store._inventory
    quota_bytes = inventory.quota_bytes
    limit_store(peer, 0)
    inventory.evict_overdraft()
    limit_store(peer, quota_bytes)


async def let_days_pass(group, peer, days):
    await group.shut_down(peer)
    group.world.stop_founder()
    await trio.sleep(days * DAY_S)
    await group.world.start_founder()
    await group.world.start(peer)
    await trio.sleep(120)


async def run_script(group, request):
    job = await group.detach(request)
    await job.result()
    return job


async def release(group, job, **options):
    async with group.command() as (service, _):
        await release_result(service.party.wire, job.worker.node_id, job.id, **options)


async def disturb(group, peer, job, event):
    if event == "pause":
        slots = [slot.name for slot in peer.compute.slots]
        peer.node.pause(dict.fromkeys(slots, "a game runs"), slots)
        await trio.sleep(60)
        peer.node.pause({}, ())
    elif event == "cancel":
        with trio.move_on_after(100):
            await job.result(cancel=True)
    elif event == "kill":
        group.world.kill(peer)
        await trio.sleep(60)
        await group.world.start(peer)
    elif event == "shutdown":  # as at a reboot and at an update
        await group.shut_down(peer)
        await trio.sleep(60)
        await group.world.start(peer)
    elif event == "full disk":
        peer.kind_host.sandbox.is_disk_full = True
        await trio.sleep(1_000)
        evict_all_that_may_go(peer)


@pytest.mark.parametrize("event", ["pause", "cancel", "kill", "shutdown", "full disk"])
@pytest.mark.parametrize("stage", ["running", "waiting for disk space", "ended", "closed without a claim"])
async def test_no_event_at_any_stage_costs_a_file(autojump_clock, stage, event):
    async with open_script_group() as (group, peer):
        sandbox = peer.kind_host.sandbox
        sandbox.is_disk_full = stage in ("waiting for disk space", "closed without a claim")
        job = await group.detach(sleeping_script(30, details=DETAILS))
        await until(lambda: sandbox.running)
        if stage == "waiting for disk space":
            await until(lambda: "disk space" in job.entry.reason)
        elif stage == "ended":
            await until(lambda: job.contract.closed)
        elif stage == "closed without a claim":
            group.world.kill(peer)
            await job.result(cancel=True)
            await group.world.start(peer)
            await trio.sleep(30)
        if (stage, event) != ("closed without a claim", "cancel"):
            await disturb(group, peer, job, event)
        sandbox.is_disk_full = False
        await until(lambda: not sandbox.folders, 1_000)
        await let_days_pass(group, peer, 30)
        evict_all_that_may_go(peer)
        async with group.command() as (service, _):
            data = service.purchases.records.data
            result = await fetch_script_result(data, peer.node_id, job.id)
            assert await data.fetch(result.files[0].cid, [peer.node_id], job=job.id, max_bytes=MB) == OUTPUT
        assert len(sandbox.launches) == 1


async def test_what_was_fetched_gives_way_and_a_checkpoint_stays_until_it_is_given_up(autojump_clock):
    async with open_script_group() as (group, peer):
        peer.kind_host.sandbox.outputs = {"model": b"final", "out/checkpoint-5/model": b"early"}
        job = await run_script(group, sleeping_script(5, details=DETAILS))
        await release(group, job, keeps_checkpoints=True)
        await trio.sleep(60)
        assert is_stored(peer, group, b"final")
        evict_all_that_may_go(peer)
        assert (is_stored(peer, group, b"final"), is_stored(peer, group, b"early")) == (False, True)
        await let_days_pass(group, peer, 30)
        assert is_stored(peer, group, b"early")
        await release(group, job)
        await let_days_pass(group, peer, 8)
        assert not is_stored(peer, group, b"early")
        await let_days_pass(group, peer, 1)
        assert peer.node.records.get(job.id) is None


async def test_a_file_that_two_jobs_have_written_stays_until_both_are_fetched(autojump_clock):
    async with open_script_group() as (group, peer):
        jobs = [await run_script(group, sleeping_script(seconds, details=DETAILS)) for seconds in (5, 6)]
        for job in jobs:
            evict_all_that_may_go(peer)
            assert is_stored(peer, group, OUTPUT)
            await release(group, job)
        await trio.sleep(30)
        evict_all_that_may_go(peer)
        assert not is_stored(peer, group, OUTPUT)


@pytest.mark.parametrize("remedy", ["discard", "evict"])
async def test_a_full_node_starts_no_script_until_a_result_goes(autojump_clock, remedy):
    async with open_script_group() as (group, peer):
        sandbox = peer.kind_host.sandbox
        sandbox.outputs = {"model": os.urandom(12 * MB)}
        limit_store(peer, 10 * MB)
        first_job = await group.detach(sleeping_script(30, details=DETAILS))
        queued_job = await group.detach(sleeping_script(31, details=DETAILS))
        assert read_script_result((await first_job.result()).result).exit.has_succeeded
        advice = f"cyxnode job discard {base58(first_job.id)[:10]}"
        await until(lambda: advice in queued_job.entry.reason)
        await trio.sleep(600)
        assert len(sandbox.launches) == 1
        if remedy == "discard":
            await release(group, first_job)
        else:
            assert evict_by_prefix(peer.node, base58(first_job.id)[:10]).has_ended
        assert read_script_result((await queued_job.result()).result).exit.has_succeeded


async def test_a_result_that_lacks_files_is_no_success_and_its_folder_stays(autojump_clock):
    async def fail(*arguments, **options):
        raise ExecutionFailed("the collector has died")

    async with open_script_group() as (group, peer):
        sandbox = peer.kind_host.sandbox
        sandbox.collect = fail
        job = await group.detach(sleeping_script(10, details=DETAILS))
        outcome = await job.result()
        assert outcome.reason == "the script has succeeded, but its result lacks all files (the collector has died)"
        assert (job.log.outcome, read_script_result(outcome.result).exit.code) == (Outcome.FAILED, 0)
        await release(group, job, keeps_folder=True)
        await let_days_pass(group, peer, 30)
        assert sandbox.folders[job.id]
        await release(group, job)
        assert not sandbox.folders


async def test_a_kept_folder_that_fills_the_node_keeps_scripts_out_until_it_is_given_up(autojump_clock):
    async def fail(*arguments, **options):
        raise ExecutionFailed("the collector has died")

    async with open_script_group() as (group, peer):
        sandbox = peer.kind_host.sandbox
        sandbox.collect = fail
        sandbox.outputs = {"model": bytes(12 * MB)}
        sandbox.limit_bytes = 10 * MB
        first_job = await group.detach(sleeping_script(30, details=DETAILS))
        queued_job = await group.detach(sleeping_script(31, details=DETAILS))
        await first_job.result()
        await until(lambda: f"cyxnode job discard {base58(first_job.id)[:10]}" in queued_job.entry.reason)
        assert len(sandbox.launches) == 1
        await release(group, first_job)
        await queued_job.result()
        assert len(sandbox.launches) == 2


async def test_only_the_buyers_home_can_give_up_a_result(autojump_clock):
    async with open_script_group(MACHINE, MACHINE) as (group, *peers):
        job = await run_script(group, sleeping_script(5, details=DETAILS))
        wire = next(peer.node for peer in peers if peer is not job.worker).party.wire
        with pytest.raises(Refusal, match="no such job of yours"):
            await wire.deliver(job.worker.node_id, FILES_RECEIVED, wire.seal(FilesReceived(job.id)))


async def test_a_script_that_the_machine_has_stopped_starts_again(autojump_clock):
    """At a reboot, systemd can end the script's scope before it tells the node."""
    async with open_script_group() as (group, peer):
        sandbox = peer.kind_host.sandbox
        run = sandbox.run

        async def interrupt_first_start(launch, wait_for_stop):
            script_exit = await run(launch, wait_for_stop)
            return script_exit if launch.restarts else ScriptExit(cause="interrupted", code=143, detail="a reboot")

        sandbox.run = interrupt_first_start
        result = read_script_result((await (await group.detach(sleeping_script(5, restart=True))).result()).result)
        assert (result.exit.has_succeeded, result.restarts) == (True, 1)


@pytest.mark.parametrize("is_evicted", [False, True])
async def test_a_job_continues_with_fetched_files_or_is_told_that_they_are_gone(autojump_clock, is_evicted):
    async with open_script_group() as (group, peer):
        earlier_job = await run_script(group, sleeping_script(5, details=DETAILS))
        await release(group, earlier_job)
        await trio.sleep(30)
        if is_evicted:
            evict_all_that_may_go(peer)
        peer.kind_host.sandbox.outputs = {"later": b"later"}
        details = UploadDetails(modified_ns=(1,), continues=Continuation(job=earlier_job.id, submitted_ns=2))
        async with group.command() as (service, run):
            outcome = await run.run(await service.priced(sleeping_script(6, details=details)))
        if is_evicted:
            assert "no longer has all files of the job to continue" in outcome.reason
        else:
            assert [entry.path for entry in read_script_result(outcome.result).files] == ["out/model.bin", "later"]
