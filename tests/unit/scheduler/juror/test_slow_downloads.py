"""Jurors download the weights early, and one that is still downloading costs an honest worker nothing."""

from contextlib import asynccontextmanager

import pytest
import trio
from msgspec.structs import replace

from cyxnode.p2p.store.store import file_store
from cyxnode.protocol.envelope.cid import cid_of
from cyxnode.protocol.errors import Refusal
from cyxnode.protocol.limits.data import PREFETCH_INTERVAL_S
from cyxnode.protocol.messages.deal import PrefetchRequest
from cyxnode.protocol.order import decode_order, encode_order
from cyxnode.protocol.ports.compute import Order
from cyxnode.scheduler.data.source import NotFetched
from cyxnode.scheduler.wire.protocols import PREFETCH
from cyxnode.scheduler.worker.network_kinds import MEMBER_MARKET
from cyxnode.simulation.world.clock import VirtualClock
from support.harness.page_cache import evict, resident_bytes
from support.hubs.slow_hub import AllMembers, SlowHub
from support.market.deal_world import HOUR, UNITS, open_deals, sample_order

UPLOADED_WEIGHTS = b"frozen weights"


def apply_member_rules(node):
    node.party.wire.members = AllMembers()
    node.worker.rules = MEMBER_MARKET
    node.juror.times = MEMBER_MARKET.claim_limits.jury_times


@asynccontextmanager
async def training(jurors=1, *, has_members=True, uses_hub=True, chunk_s=1.0, juror_store=None):
    """Start a job whose worker has the weights. Yield the deal, the jurors' hub, and the hub file."""
    hub = SlowHub(chunk_s)
    file = hub.add()

    def configure(node):
        node.data.hub.hubs = [hub] if uses_hub else []
        if has_members:
            apply_member_rules(node)

    async with open_deals(jurors) as world:
        world.configure = configure
        for machine in world.machines.values():
            configure(machine.node)
        if juror_store is not None:
            world["juror0"].node.data.store = juror_store
            await world["juror0"].node.data.hub.fetch(file, juror_store, ())
        worker_data = world["worker"].node.data
        worker_data.hub.hubs = [SlowHub(0, contents=hub.contents)]
        await worker_data.hub.fetch(file, worker_data.store, ())
        order = sample_order()
        encoded = encode_order(replace(decode_order(order.encoded), hub=(file,), fixed=cid_of(UPLOADED_WEIGHTS)))
        order = Order(encoded, {**order.blobs, cid_of(UPLOADED_WEIGHTS): UPLOADED_WEIGHTS})
        yield await world.start(order, min_jury=1, follow=False, fetch_mb=70, judging_slots=1_500), hub, file


@pytest.mark.parametrize("uses_hub", [True, False])
async def test_a_juror_gets_the_weights_but_no_data_before_the_claim(autojump_clock, uses_hub):
    async with training(uses_hub=uses_hub) as (deal, hub, file):
        await trio.sleep(UNITS / 2)
        data = deal.world["juror0"].node.data.of_buyer(deal.contract.requester)
        assert not deal.contract.claims
        assert not data.weights.missing_bytes([file])
        assert await data.blobs.read(cid_of(UPLOADED_WEIGHTS)) == UPLOADED_WEIGHTS
        with pytest.raises(NotFetched, match="denied access"):
            await data.bring(decode_order(deal.order.encoded).train, [deal.contract.worker], job=deal.job)
        assert (await deal.closed()).paid_units == UNITS
        assert hub.sent_chunks == 8 * uses_hub


@pytest.mark.parametrize(("jurors", "has_members", "sender"), [(1, False, "worker"), (8, True, "buyer")])
async def test_public_and_large_networks_download_nothing_early(autojump_clock, jurors, has_members, sender):
    async with training(jurors, has_members=has_members) as (deal, hub, _):
        wire = deal.world[sender].node.party.wire
        with pytest.raises(Refusal, match="may ask"):
            await wire.deliver(deal.world["juror0"].me, PREFETCH, wire.seal(PrefetchRequest(job=deal.job)))
        await trio.sleep(UNITS / 2)
        assert not hub.sent_chunks


@pytest.mark.slow
@pytest.mark.parametrize("has_members", [True, False])
async def test_a_claim_outlasts_a_slow_download_and_the_jurors_restart(autojump_clock, has_members):
    async with training(has_members=has_members, chunk_s=200) as (deal, hub, _):
        world = deal.world
        await trio.sleep(1_300)  # The judging time is 600 s.
        world.kill("juror0")
        await world.restart("juror0", after_s=30)
        contract = await deal.closed(HOUR)
        assert (contract.claims, contract.paid_units) == (1, UNITS)
        assert hub.sent_chunks == 8


async def test_a_juror_that_is_sure_to_be_selected_loads_pytorch_before_the_claim(autojump_clock):
    async with training() as (deal, _, _):
        durations_s = []
        deal.world["juror0"].node.compute.prepare = durations_s.append
        await trio.sleep(UNITS / 2)
        assert durations_s == [PREFETCH_INTERVAL_S]


async def test_a_juror_reads_stored_weights_into_ram_at_each_request(autojump_clock, tmp_path, monkeypatch):
    monkeypatch.setattr("cyxnode.p2p.store.store.PRELOAD_REPEAT_S", 0)
    store = file_store(tmp_path, 10**9, VirtualClock())
    async with training(chunk_s=0, juror_store=store) as (deal, _, file):
        path = tmp_path / store.resolve(file.cid)
        wire = deal.world["worker"].node.party.wire
        for _ in range(2):
            evict(path)
            await wire.deliver(deal.world["juror0"].me, PREFETCH, wire.seal(PrefetchRequest(job=deal.job)))
            await trio.sleep(UNITS / 4)
            assert resident_bytes(path, file.size) > file.size // 2
        assert not deal.contract.claims


async def test_a_contract_keeps_its_weights_over_a_restart_until_it_closes(autojump_clock):
    async with training() as (deal, _, file):
        await trio.sleep(5)
        deal.world.kill("worker")
        await deal.world.restart("worker")
        weights = deal.world["worker"].node.data.weights
        assert weights.reserved_bytes == file.size
        await deal.closed()
        await trio.sleep(60)
        assert not weights.reserved_bytes


@pytest.mark.slow
async def test_two_nodes_that_verify_each_other_finish_with_room_for_one_model_each(autojump_clock, monkeypatch):
    monkeypatch.setattr("cyxnode.protocol.limits.data.JUROR_DISK_WAIT_S", 60)
    monkeypatch.setattr("cyxnode.protocol.limits.deal.JUROR_DISK_MIN_BYTES", 0)
    hub = SlowHub()
    async with open_deals(2) as world:
        deals = []
        for name in world.jurors:
            node = world[name].node
            file = hub.add()
            node.data.hub.hubs = [hub]
            apply_member_rules(node)
            node.data.store._inventory.quota_bytes = file.size * 3 // 2
            order = sample_order()
            order = Order(encode_order(replace(decode_order(order.encoded), hub=(file,))), order.blobs)
            deals.append(await world.start(order, worker=name, min_jury=1, follow=False, instalments=3))
        for deal in deals:
            contract = await deal.closed()
            assert (contract.claims, contract.paid_units) == (3, UNITS)
