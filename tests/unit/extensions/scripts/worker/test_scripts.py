"""The life of a script job, with real services and the real Solana program in virtual time."""

import json
from dataclasses import replace

import pytest
import trio

from cyxnode.executor.device.usage import Usage
from cyxnode.extensions.scripts.buyer.output import ask_listing, fetch_script_result
from cyxnode.node.owner.enforcer import RuleEnforcer
from cyxnode.node.owner.rules import HoursRule, IdleRule
from cyxnode.protocol.contract.footprint import disk_mb
from cyxnode.protocol.errors import LocalError, Refusal
from cyxnode.protocol.evidence.receipt import VERSION_6, load_receipt, verify_receipt
from cyxnode.protocol.limits.scripts import RESTARTS_MAX
from cyxnode.protocol.messages.scripts import OutputRequest, ScriptOutput
from cyxnode.protocol.scripts import read_script_result
from cyxnode.scheduler.buyer.auction.sellers import Sellers
from cyxnode.scheduler.buyer.log.phases import JobPhase, Outcome
from cyxnode.scheduler.buyer.queues import ask_queue
from cyxnode.scheduler.buyer.request import Stage
from cyxnode.scheduler.buyer.terms import JobTerms
from cyxnode.scheduler.data.source import NotFetched
from cyxnode.scheduler.wire.protocols import SCRIPT_OUTPUT
from support.market.group_world import until
from support.market.node_world import MACHINE, sample_request
from support.market.script_world import OUTPUT, open_script_group, sleeping_script

pytestmark = pytest.mark.slow
SECRET = "hf_0123456789abcdef"
ON_PC0 = JobTerms(sellers=Sellers(names=("pc0",)))


async def submit(group, request):
    async with group.command() as (service, run):
        return await run.run(await service.priced(request))


async def start(group, request):
    """Submit a job detached, and return it once its script runs."""
    job = await group.detach(request)
    await until(lambda: job.id in job.worker.kind_host.sandbox.running)
    return job


def is_secret_stored(*peers):
    return any(SECRET.encode() in value for peer in peers for _, value in peer.journal.items(b""))


def pause(peer, reason="a game runs"):
    slots = [slot.name for slot in peer.compute.slots]
    peer.node.pause(dict.fromkeys(slots, reason), slots)


async def test_a_script_is_paid_for_its_seconds_and_gets_a_receipt_of_version_7(autojump_clock):
    async with open_script_group() as (group, peer):
        result = await submit(group, sleeping_script(30, secrets={"HF_TOKEN": SECRET}, terms=ON_PC0))
        script_result = read_script_result(result.result)
        assert (result.reason, script_result.exit.has_succeeded, script_result.seconds) == ("", True, 30)
        assert [entry.path for entry in script_result.files] == ["out/model.bin"]
        assert result.money.cost_micro_cyx == pytest.approx(30 * MACHINE.rate, rel=0.01)
        receipt = load_receipt(json.dumps(result.receipt).encode())
        assert (receipt["version"], receipt["verification"]) == (8, "not verified")
        assert any("30 of at most 43200 units" in line for line in verify_receipt(receipt))
        with pytest.raises(LocalError, match=r"evidence\.award"):
            verify_receipt(VERSION_6.sign(receipt | {"version": 6}, group.buyer.key))
        assert not is_secret_stored(peer, group.buyer)
        assert not peer.kind_host.sandbox.secrets and not peer.kind_host.sandbox.logs
        assert not peer.node.leaser.active_leases


@pytest.mark.parametrize(
    ("script", "reason"),
    [
        (sleeping_script(0, 3), "the script exited with code 3"),
        (sleeping_script(100, time_limit_s=20), "the time limit is over"),
    ],
)
async def test_a_failure_is_final_and_delivers_the_files(autojump_clock, script, reason):
    async with open_script_group(MACHINE, MACHINE) as (group, *peers):
        job = await group.detach(script)
        result = await job.result()
        assert (job.log.outcome, result.reason) == (Outcome.FAILED, reason)
        assert read_script_result(result.result).files and 1 <= job.contract.paid_units <= 20
        assert sum(len(peer.kind_host.sandbox.launches) for peer in peers) == 1


async def test_the_fastest_free_node_wins_and_a_slow_free_one_beats_a_busy_one(autojump_clock):
    fast_machine = replace(MACHINE, mflop_per_s=200_000, rate=5 * MACHINE.rate)
    async with open_script_group(MACHINE, fast_machine) as (group, slow_peer, fast_peer):
        assert (await start(group, sleeping_script(200))).worker is fast_peer
        assert (await start(group, sleeping_script(201))).worker is slow_peer


async def test_without_consent_the_buyer_soon_hears_why(autojump_clock):
    async with open_script_group() as (group, peer):
        peer.kind_host.consent.homes.clear()
        began_s = trio.current_time()
        result = await submit(group, sleeping_script(5))
        assert "its owner has not allowed your scripts" in result.reason and trio.current_time() - began_s < 15
        assert not peer.kind_host.sandbox.launches


async def test_a_listed_key_without_its_homes_voucher_uploads_nothing(autojump_clock):
    async with open_script_group() as (group, peer), group.command() as (service, run):
        service.party.wire.members.own_voucher = None
        request = sleeping_script(5)
        result = await run.run(await service.priced(request))
        assert "has not proved that it belongs to a home" in result.reason
        assert peer.node.data.of_buyer(group.buyer.node_id).blobs.size(request.order.manifest) is None


async def test_the_owners_time_limit_caps_the_default_and_declines_a_longer_timeout(autojump_clock):
    async with open_script_group() as (group, peer):
        peer.kind_host.consent.time_limit_s = 60
        reason = (await submit(group, sleeping_script(5, time_limit_s=61))).reason
        assert "limits a script to 60 s" in reason and "(fix: lower --timeout" in reason
        result = read_script_result((await submit(group, sleeping_script(100))).result)
        assert (result.exit.cause, result.seconds) == ("timeout", 60)


async def test_withdrawn_consent_ends_the_running_and_the_queued_job(autojump_clock):
    async with open_script_group() as (group, peer):
        running_job = await start(group, sleeping_script(500))
        queued_job = await group.detach(sleeping_script(501, secrets={"HF_TOKEN": SECRET}, terms=ON_PC0))
        assert (queued_job.entry.state, queued_job.entry.starts_at_ms) == ("queued", None)
        assert peer.kind_host.sandbox.secrets[queued_job.id] == {"HF_TOKEN": SECRET}
        assert not is_secret_stored(peer, group.buyer)
        peer.kind_host.consent.homes.clear()
        await until(lambda: running_job.contract.closed and queued_job.contract.closed, 15)
        for job in (running_job, queued_job):
            assert "no longer allows this member's scripts" in (await job.result()).reason
            assert job.log.outcome is Outcome.FAILED
        assert len(peer.kind_host.sandbox.launches) == 1 and not peer.kind_host.sandbox.secrets


async def test_a_cancelled_script_delivers_what_it_has_written(autojump_clock):
    async with open_script_group() as (group, _):
        job = await start(group, sleeping_script(500))
        result = read_script_result((await job.result(cancel=True)).result)
        assert (job.log.outcome, result.exit.cause, len(result.files)) == (Outcome.CANCELLED, "stopped", 1)
        assert job.contract.paid_units < 15


async def interrupt(group, peer, way):
    """Interrupt a node's work for a minute."""
    if way == "pause":
        pause(peer)
    elif way == "shutdown":
        await group.shut_down(peer)
    else:
        group.world.kill(peer)
    await trio.sleep(60)
    if way == "pause":
        peer.node.pause({}, ())
    else:
        await group.world.start(peer)


@pytest.mark.parametrize(("way", "cause"), [("pause", "paused"), ("shutdown", "shut down"), ("crash", "crashed")])
async def test_an_interruption_ends_the_job_with_its_files(autojump_clock, way, cause):
    async with open_script_group(MACHINE, MACHINE) as (group, *peers):
        job = await start(group, sleeping_script(500))
        await interrupt(group, job.worker, way)
        result = await job.result()
        assert job.log.outcome is Outcome.FAILED and cause in result.reason and "--restart" in result.reason
        assert read_script_result(result.result).files and job.contract.paid_units < 15
        assert sum(len(peer.kind_host.sandbox.launches) for peer in peers) == 1


@pytest.mark.parametrize("way", ["pause", "shutdown", "crash"])
async def test_with_restart_the_script_starts_again_and_knows_it(autojump_clock, way):
    async with open_script_group() as (group, peer):
        job = await start(group, sleeping_script(50, restart=True))
        await interrupt(group, peer, way)
        result = read_script_result((await job.result()).result)
        assert (result.exit.has_succeeded, result.restarts) == (True, 1) and 50 <= result.seconds < 60
        assert [launch.restarts for launch in peer.kind_host.sandbox.launches] == [0, 1]


async def test_the_buyer_hears_at_the_award_which_rules_could_end_its_script(autojump_clock):
    async with open_script_group() as (group, peer):
        rules = [HoursRule(None), IdleRule(0, lambda: Usage(0.0, 0.0))]
        rules[1].blocking = False
        async with RuleEnforcer(peer.node, None, rules, print).running():
            await trio.sleep(30)
            await group.detach(sleeping_script(5))
        details = [event.detail for event in group.events if isinstance(event, Stage)]
        assert "its node pauses when its owner uses the machine, which would end the job (see --restart)" in details


async def test_no_model_stays_or_responds_beside_a_script(autojump_clock):
    async with open_script_group() as (group, peer):
        await start(group, sleeping_script(50))
        assert peer.node.sharing.demand(peer.compute.slots[0].name).is_starting
        assert peer.node.sharing.obstacle(bytes(32)).hint == "another job is using the CPU"
        assert peer.node.sharing.obstacle(bytes(32)).for_job(bytes(32)).is_open_ended


async def test_restarts_are_bounded(autojump_clock):
    async with open_script_group() as (group, peer):
        job = await start(group, sleeping_script(500, restart=True))
        for _ in range(RESTARTS_MAX + 1):
            await until(lambda: peer.kind_host.sandbox.running)
            pause(peer)
            await trio.sleep(3)
            peer.node.pause({}, ())
        assert f"has had its {RESTARTS_MAX} restarts" in (await job.result()).reason
        assert len(peer.kind_host.sandbox.launches) == RESTARTS_MAX + 1


async def test_a_paused_script_is_cancelled_with_its_files_while_the_pause_lasts(autojump_clock):
    async with open_script_group() as (group, peer):
        job = await start(group, sleeping_script(500, restart=True))
        pause(peer)
        await until(lambda: job.entry.state == "paused")
        assert read_script_result((await job.result(cancel=True)).result).files


async def test_an_exit_is_final_even_if_the_node_crashes_before_the_files_are_stored(autojump_clock):
    async with open_script_group() as (group, peer):
        sandbox = peer.kind_host.sandbox
        sandbox.is_disk_full = True
        job = await start(group, sleeping_script(10, restart=True))
        await until(lambda: "disk space" in job.entry.reason)
        await interrupt(group, peer, "crash")
        sandbox.is_disk_full = False
        assert read_script_result((await job.result()).result).exit.has_succeeded and len(sandbox.launches) == 1


async def test_a_silent_worker_keeps_its_script(autojump_clock):
    async with open_script_group(MACHINE, MACHINE) as (group, *peers):
        job = await start(group, sleeping_script(50, time_limit_s=60))
        group.world.kill(job.worker)
        with trio.move_on_after(400):
            await job.result()
        assert not job.contract.notice_slot and sum(len(peer.kind_host.sandbox.launches) for peer in peers) == 1


async def test_only_the_buyers_home_reads_log_and_files_and_needs_no_chain(autojump_clock):
    async with open_script_group(MACHINE, MACHINE) as (group, *peers):
        job = await start(group, sleeping_script(20))
        worker = job.worker.node_id
        neighbour = next(peer.node for peer in peers if peer is not job.worker)
        async with group.command() as (service, _):

            async def output(wire, offset):
                request = OutputRequest(job.id, offset, waits=True)
                return (await wire.ask(worker, SCRIPT_OUTPUT, request, ScriptOutput)).message

            wire = service.party.wire
            assert await output(wire, 0) == ScriptOutput(job.id, b"training\n", 9)
            group.world.stop_founder()
            while not (last_output := await output(wire, 5)).result:  # noqa: ASYNC110 -- the time is virtual
                await trio.sleep(1)
            assert last_output.data == b"ing\n" and not job.contract.claims
            data = service.purchases.records.data
            result = read_script_result(await data.fetch(last_output.result, [worker], job=job.id, max_bytes=10_000))
            assert await data.fetch(result.files[0].cid, [worker], job=job.id, max_bytes=10_000) == OUTPUT
            await group.world.start_founder()
        with pytest.raises(Refusal, match="no such script job of yours"):
            await output(neighbour.party.wire, 0)
        with pytest.raises(NotFetched, match="denied access"):
            await neighbour.data.fetch(result.log, [worker], job=job.id, max_bytes=10_000)


async def test_a_training_waits_behind_a_script_whose_end_is_unknown(autojump_clock):
    async with open_script_group() as (group, peer):
        await start(group, sleeping_script(60))
        training = await group.detach(sample_request())
        async with group.command() as (service, _):
            wire = service.party.wire
            entries = (await ask_queue(wire, peer.node_id)).entries
            assert [(entry.kind, entry.ends_at_ms) for entry in entries] == [("script", None), ("train", None)]
        await training.assert_ends_by_itself()


async def test_a_network_with_a_minimum_jury_refuses_a_script_before_the_auction(autojump_clock):
    async with open_script_group() as (group, _):
        group.world.min_jurors = 1
        with pytest.raises(LocalError, match=r"no juror can verify a script.*--min-jurors 0"):
            await submit(group, sleeping_script(5))


async def test_a_script_that_has_succeeded_before_its_cancellation_is_completed(autojump_clock):
    async with open_script_group() as (group, _):
        job = await start(group, sleeping_script(10))
        await until(lambda: job.contract.closed)
        result = await job.result(cancel=True)
        assert (result.phase, job.log.outcome) == (JobPhase.SETTLED, Outcome.COMPLETED)


async def test_a_script_that_is_cancelled_while_its_worker_is_off_keeps_its_files(autojump_clock):
    async with open_script_group() as (group, peer):
        job = await start(group, sleeping_script(500, secrets={"HF_TOKEN": SECRET}, terms=ON_PC0))
        group.world.kill(peer)
        result = await job.result(cancel=True)
        assert result.result is None and "cyxnode job checkpoint" in result.reason
        await group.world.start(peer)
        await until(lambda: not peer.kind_host.sandbox.secrets)
        async with group.command() as (service, _):
            script_result = await fetch_script_result(service.purchases.records.data, peer.node_id, job.id)
        assert (len(script_result.files), script_result.exit.cause, job.contract.paid_units) == (1, "stopped", 0)


def test_a_bid_counts_a_scripts_folder_as_uploaded_and_as_unpacked():
    assert disk_mb("script", 30_000, 0, 60) == 2 * disk_mb("predict", 30_000, 0, 60) == 60_000


async def test_a_worker_gives_up_a_listing_that_takes_too_long(autojump_clock):
    async def list_for_ever(*_):
        await trio.sleep_forever()

    async with open_script_group() as (group, peer):
        job = await start(group, sleeping_script(500))
        peer.kind_host.sandbox.list_files = list_for_ever
        async with group.command() as (service, _):
            with pytest.raises(Refusal, match="listing the files takes too long"):
                await ask_listing(service.party.wire, peer.node_id, job.id, ("*",))
