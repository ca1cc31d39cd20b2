"""A provider's queue on a network with a member list, with real buyers and the real program, in virtual time."""

from __future__ import annotations

from dataclasses import replace
from unittest.mock import AsyncMock

import msgspec
import pytest
import trio

from cyxnode.executor.inprocess.simulated import simulated_order
from cyxnode.protocol.contract.instructions import Notice
from cyxnode.protocol.envelope.cid import cid_of
from cyxnode.protocol.envelope.envelope import open_any
from cyxnode.protocol.errors import DeviceFailed, OrderAtFault, Refusal
from cyxnode.protocol.hub import HubFile, HubTensor
from cyxnode.protocol.limits import trade as limits
from cyxnode.protocol.limits.data import ATTACHED_MAX_BYTES
from cyxnode.protocol.messages.deal import Cancel
from cyxnode.protocol.messages.trade import Bid, NoBid
from cyxnode.scheduler.data import service as data_service
from cyxnode.scheduler.wire.protocols import CANCEL
from cyxnode.scheduler.wire.wire import Wire
from cyxnode.simulation.world.world import BALANCE
from support.market.node_world import add_nodes, sample_request
from support.market.queue_world import GAME, shared_machine

pytestmark = pytest.mark.slow
STEPS_PER_S = 20
WEIGHTS = HubFile(
    repository="me/model", revision="c0" * 20, path="model.safetensors", sha256=bytes(32), size=360_000_000,
    tensors=(HubTensor(0, "float32", 8),),
)  # fmt: skip


def request_with(**order_fields):
    request = sample_request(20)
    return replace(request, order=msgspec.structs.replace(request.order, **order_fields))


def request_with_data(data):
    order, blobs = simulated_order(20, data=data)
    return replace(sample_request(20), order=order, blobs=blobs)


async def balance_of(machine, buyer):
    return (await machine.world.ledger(buyer.key).purse(buyer.node_id)).balance


async def test_a_sweep_of_fifty_holds_up_another_home_for_one_job_and_ends_without_its_buyer(autojump_clock):
    async with shared_machine() as machine:
        ada = await machine.buyer("ada")
        ada_desktop = await machine.buyer("ada-desktop", home="ada")
        bob = await machine.buyer("bob")
        machine.pause()
        sweep = [await machine.submit(ada) for _ in range(49)]
        sweep.append(await machine.submit(ada_desktop))
        bob_jobs = [await machine.submit(bob) for _ in range(2)]
        expected_turns = [sweep[0], bob_jobs[0], sweep[1], bob_jobs[1], *sweep[2:]]
        entries = await machine.ask(bob)
        assert [(entry.position, entry.job) for entry in entries] == list(enumerate(expected_turns, 1))
        assert [entry.home for entry in entries[:2]] == ["ada", "bob"]
        assert {(entry.state, entry.reason, entry.starts_at_ms) for entry in entries} == {("queued", GAME, None)}
        for buyer in (ada, ada_desktop, bob):
            machine.world.kill_requester(buyer)
        machine.resume()
        assert await machine.finish() == 52
        assert machine.turns == expected_turns


async def test_the_order_and_the_turns_survive_a_kill_and_a_month_without_power(autojump_clock):
    async with shared_machine() as machine:
        ada = await machine.buyer("ada")
        bob = await machine.buyer("bob")
        running_job = await machine.submit(ada, sample_request(40 * STEPS_PER_S))
        ada_jobs = [await machine.submit(ada) for _ in range(3)]
        bob_job = await machine.submit(bob)
        machine.world.kill_requester(ada)
        machine.world.kill_requester(bob)
        machine.world.kill(machine.provider)
        await trio.sleep(1)
        machine.provider.compute.opened_jobs.clear()
        object.__setattr__(machine.provider.clock, "skew_ms", 30 * 86_400_000)  # Its store uses the same clock.
        await machine.world.start(machine.provider)
        first_entry, next_entry, *_ = machine.node.listing.entries()
        assert (first_entry.job, next_entry.job, next_entry.starts_at_ms) == (running_job, bob_job, None)
        assert await machine.finish() == 5
        assert machine.turns == [running_job, bob_job, *ada_jobs]


async def test_a_job_starts_when_the_queue_said_it_would(autojump_clock):
    async with shared_machine() as machine:
        ada = await machine.buyer("ada")
        await machine.submit(ada, sample_request(50 * STEPS_PER_S))
        await machine.submit(ada, sample_request(40 * STEPS_PER_S))
        job = await machine.submit(ada)
        assert machine.node.queued.jobs[job].award.bid.starts_in_ms == pytest.approx(85_000, abs=6_000)
        running_entry, _, entry = await machine.ask(ada)
        assert (running_entry.state, running_entry.slots, entry.position) == ("running", ("slot0",), 2)
        await machine.until(lambda: job in machine.turns)
        assert machine.provider.clock.unix_ms() == pytest.approx(entry.starts_at_ms, abs=3_000)


async def test_a_download_holds_no_slot_and_its_jobs_keep_their_order(autojump_clock):
    async with shared_machine() as machine:
        machine.provider.hub.bytes_per_s = 2_000_000
        ada = await machine.buyer("ada")
        request = request_with(hub=(WEIGHTS,)).with_size(judged_bytes=WEIGHTS.size)
        hub_jobs = [await machine.submit(ada, request) for _ in range(3)]
        ready_job = await machine.submit(ada)
        (entry,) = await machine.ask(ada, hub_jobs[0])
        assert (entry.state, entry.download_bytes, entry.slots) == ("downloading", WEIGHTS.size, ())
        assert entry.starts_at_ms - machine.provider.clock.unix_ms() == pytest.approx(180_000, abs=15_000)
        machine.world.kill_requester(ada)
        assert await machine.finish() == 4
        assert machine.turns == [ready_job, *hub_jobs]


@pytest.mark.parametrize(
    ("errors", "ending"),
    [([OrderAtFault("the loss is NaN")], "order"), ([DeviceFailed("the GPU is gone")] * 5, "node")],
)
async def test_a_failed_trial_is_free_and_only_its_buyer_learns_why_after_a_restart(autojump_clock, errors, ending):
    async with shared_machine() as machine:
        ada = await machine.buyer("ada")
        machine.pause()
        job = await machine.submit(ada)
        machine.provider.compute.errors = list(errors)
        machine.resume()
        assert await machine.finish() == 0
        assert not machine.provider.compute.errors
        assert await balance_of(machine, ada) == BALANCE
        machine.world.kill(machine.provider)
        await trio.sleep(1)
        await machine.world.start(machine.provider)
        assert await machine.ask(await machine.buyer("bob"), job) == ()
        (entry,) = await machine.ask(ada, job)
        assert (entry.state, entry.ending, entry.reason) == ("closed", ending, str(errors[0]))


async def test_a_pause_during_the_trial_keeps_the_job_first(autojump_clock):
    async with shared_machine() as machine:
        ada = await machine.buyer("ada")
        bob = await machine.buyer("bob")
        machine.pause()
        ada_job = await machine.submit(ada)
        bob_job = await machine.submit(bob)
        machine.resume()
        await trio.sleep(0.5 / STEPS_PER_S)
        machine.pause()
        await trio.sleep(5)
        assert not machine.provider.compute.sessions
        assert ada_job in machine.node.queued.jobs
        machine.resume()
        assert await machine.finish() == 2
        assert machine.provider.compute.opened_jobs == [ada_job, ada_job, bob_job]


async def test_a_cancellation_a_notice_and_a_removal_close_queued_jobs_on_a_paused_node(autojump_clock):
    async with shared_machine() as machine:
        ada = await machine.buyer("ada")
        bob = await machine.buyer("bob")
        machine.pause()
        cancelled_job, noticed_job, bob_job = [await machine.submit(buyer) for buyer in (ada, ada, bob)]

        async def cancel(buyer):
            wire = buyer.service.sales.party.wire
            await wire.deliver(machine.provider.node_id, CANCEL, wire.seal(Cancel(cancelled_job)))

        with pytest.raises(Refusal):
            await cancel(bob)
        await cancel(ada)
        await trio.sleep(3)
        assert list(machine.node.queued.jobs) == [noticed_job, bob_job]
        await machine.world.ledger(ada.key).submit(Notice(noticed_job))
        machine.world.founder.remove("bob")
        assert await machine.finish() == 0
        assert await balance_of(machine, ada) == await balance_of(machine, bob) == BALANCE


@pytest.mark.parametrize(
    ("limit", "value", "text"),
    [("QUEUED_JOBS_PER_HOME_MAX", 1, "your home has 1 jobs"), ("QUEUED_MB_PER_HOME_MAX", 0, "the limit is 0 MB")],
)
async def test_a_home_at_its_limit_is_told_so_and_other_homes_can_still_queue(
    autojump_clock, monkeypatch, limit, value, text
):
    monkeypatch.setattr(limits, limit, value)
    async with shared_machine() as machine:
        ada = await machine.buyer("ada")
        machine.pause()
        await machine.submit(ada)
        assert text in (await machine.detach(ada, sample_request(20))).reason
        await machine.submit(await machine.buyer("bob"))


async def test_a_job_waits_for_the_memory_of_a_game_but_not_for_more_than_the_slot_has(autojump_clock):
    async with shared_machine(ram_mb=2_000, ram_capacity_mb=8_000) as machine:
        ada = await machine.buyer("ada")
        large_job = await machine.submit(ada, sample_request(20).with_size(memory_mb=8_000))
        (entry,) = await machine.ask(ada)
        assert (entry.state, entry.waits_for, entry.starts_at_ms) == ("queued", "memory", None)
        small_job = await machine.submit(ada, sample_request(30 * STEPS_PER_S))
        began_s = trio.current_time()
        result = await machine.detach(ada, sample_request(20).with_size(memory_mb=8_001))
        assert "8000 MB are free when the node is idle" in result.reason
        assert trio.current_time() - began_s < 10
        machine.provider.compute.slot_changes[0]["ram_mb"] = 8_000
        assert await machine.finish() == 2
        assert machine.turns == [small_job, large_job]


async def test_small_jobs_do_not_pass_a_job_that_needs_two_slots(autojump_clock):
    async with shared_machine(2) as machine:
        ada = await machine.buyer("ada")
        bob = await machine.buyer("bob")
        running_job = await machine.submit(ada, sample_request(20 * STEPS_PER_S))
        wide_job = await machine.submit(bob, request_with(gpus=2, accumulation=2))
        small_job = await machine.submit(ada)
        assert await machine.finish() == 3
        assert machine.turns == [running_job, wide_job, small_job]


@pytest.mark.parametrize("lost_kind", [Bid, NoBid])
async def test_an_answer_that_gossip_has_lost_is_repeated(autojump_clock, monkeypatch, lost_kind):
    post = Wire.post
    lost_records = []

    async def lose_first_answer(wire, topic, *records, **options):
        if not lost_records and isinstance(open_any(records[0], wire.genesis).message, lost_kind):
            return lost_records.extend(records)
        await post(wire, topic, *records, **options)

    monkeypatch.setattr(Wire, "post", lose_first_answer)
    async with shared_machine(ram_mb=2_000, ram_capacity_mb=8_000) as machine:
        ada = await machine.buyer("ada")
        began_s = trio.current_time()
        if lost_kind is Bid:
            await machine.submit(ada)
            assert await machine.finish() == 1
        else:
            result = await machine.detach(ada, sample_request(20).with_size(memory_mb=8_001))
            assert "short of memory" in result.reason and trio.current_time() - began_s < 10
        assert lost_records


async def test_a_free_gpu_goes_to_a_waiting_juror_first_but_not_for_ever(autojump_clock, monkeypatch):
    monkeypatch.setattr(limits, "JURORS_FIRST_S", 20)
    async with shared_machine(kind="cuda", vram_mb=8_000) as machine:
        assert machine.node.queue.is_juror_waiting == machine.node.juror.needs_device
        machine.node.queue.is_juror_waiting = lambda: True
        await machine.submit(await machine.buyer("ada"))
        await trio.sleep(10)
        assert not machine.turns
        assert await machine.finish() == 1


@pytest.mark.parametrize(("size", "is_downloaded"), [(ATTACHED_MAX_BYTES, False), (ATTACHED_MAX_BYTES + 1, True)])
async def test_only_small_data_travels_with_its_order(autojump_clock, monkeypatch, size, is_downloaded):
    send_frame = data_service.send_frame
    chunks = []

    async def record_chunk(stream, frame, within_s):
        chunks.append(frame)
        await send_frame(stream, frame, within_s)

    monkeypatch.setattr(data_service, "send_frame", record_chunk)
    async with shared_machine() as machine:
        await machine.submit(await machine.buyer("ada"), request_with_data(bytes(size)))
        assert await machine.finish() == 1
        assert (bytes(size) in chunks) == is_downloaded


async def test_an_attached_blob_that_the_order_does_not_name_is_not_stored(autojump_clock, monkeypatch):
    monkeypatch.setattr(data_service.DataService, "smallest_blobs", AsyncMock(return_value=(b"other data",)))
    async with shared_machine() as machine:
        job = await machine.submit(await machine.buyer("ada"))
        blobs = machine.node.records.data_for(machine.node.records.of(job)).blobs
        assert blobs.size(cid_of(b"other data")) is None
        assert await machine.finish() == 1


async def test_an_upload_goes_on_while_bytes_arrive_and_holds_no_slot(autojump_clock, monkeypatch):
    send_frame = data_service.send_frame

    async def send_slowly(stream, frame, within_s):
        await trio.sleep(len(frame) / 20_000)
        await send_frame(stream, frame, within_s)

    monkeypatch.setattr(data_service, "send_frame", send_slowly)
    async with shared_machine() as machine:
        ada = await machine.buyer("ada")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(machine.submit, ada, request_with_data(bytes(2_000_000)))
            bob_job = await machine.submit(await machine.buyer("bob"))
        assert await machine.finish() == 2
        assert machine.turns[0] == bob_job


async def test_a_disk_that_queued_jobs_fill_is_no_reason_to_give_up_on_the_node(autojump_clock, monkeypatch):
    async with shared_machine() as machine:
        ada = await machine.buyer("ada")
        machine.pause()
        job = await machine.submit(ada)
        machine.node.queued.jobs[job].blob_sizes = {"data": 10**9}
        monkeypatch.setattr(machine.provider.store, "room", lambda: 0)
        assert "queue need the rest of its disk" in (await machine.detach(ada, sample_request(20))).reason


async def test_two_providers_verify_each_other_while_both_have_a_queue(autojump_clock):
    async with shared_machine() as machine:
        nodes = [machine.node, *await add_nodes(machine.world, 1)]
        ada = await machine.buyer("ada")
        async with trio.open_nursery() as nursery:
            for _ in range(6):
                nursery.start_soon(machine.detach, ada, sample_request(20 * STEPS_PER_S))
        assert all(node.queued.jobs for node in nodes)
        assert all(contract.terms.min_jury for contract in await machine.contracts())
        machine.world.kill_requester(ada)
        await machine.until(lambda: sum(node.party.counts["claims_paid"] for node in nodes) == 6)


async def test_a_frozen_or_paused_job_is_listed_as_paused_and_continues_before_the_queue(autojump_clock):
    async with shared_machine() as machine:
        ada = await machine.buyer("ada")
        ada_job = await machine.submit(ada, sample_request(20 * STEPS_PER_S))
        bob_job = await machine.submit(await machine.buyer("bob"))
        for released_slots in ([], ["slot0"]):
            machine.node.pause({"slot0": GAME}, released_slots)
            await trio.sleep(2)
            entry, _ = await machine.ask(ada)
            assert (entry.job, entry.state, entry.reason, entry.ends_at_ms) == (ada_job, "paused", GAME, None)
        machine.provider.compute.slot_changes[0]["ram_mb"] = 100
        machine.resume()
        assert [entry.state for entry in await machine.ask(ada)] == ["paused", "queued"]
        machine.provider.compute.slot_changes[0].clear()
        assert await machine.finish() == 2
        assert machine.provider.compute.opened_jobs == [ada_job, ada_job, bob_job]


async def test_a_queued_job_is_closed_when_its_hardware_stays_away(autojump_clock, monkeypatch):
    monkeypatch.setattr(limits, "HARDWARE_GONE_S", 10)
    async with shared_machine() as machine:
        ada = await machine.buyer("ada")
        machine.pause()
        job = await machine.submit(ada)
        machine.provider.compute.slot_changes[0]["failure"] = "the GPU is gone"
        assert await machine.finish() == 0
        assert [entry.ending for entry in await machine.ask(ada, job)] == ["node"]
