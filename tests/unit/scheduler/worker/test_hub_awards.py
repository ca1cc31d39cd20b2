"""A hub failure is not held against the buyer, but a misstated hub download size is."""

from __future__ import annotations

import operator
from types import SimpleNamespace

import msgspec
import pytest
import trio
from msgspec.structs import replace

from cyxnode.p2p.store.store import memory_store
from cyxnode.protocol.contract.statements import job_id
from cyxnode.protocol.hub import access_key, access_proof
from cyxnode.protocol.messages.queue import QueueRequest
from cyxnode.protocol.order import decode_order, encode_order, order_hash
from cyxnode.scheduler.buyer.auction.effects import Sold, Unsold
from cyxnode.scheduler.contract.events import Declined
from cyxnode.scheduler.data.hub import HubFetcher
from cyxnode.scheduler.data.service import DataService
from cyxnode.scheduler.wire.protocols import QUEUE
from cyxnode.scheduler.worker.queue.model_turns import ModelTurns
from cyxnode.scheduler.worker.queue_listing import QueueListing
from support.hubs.slow_hub import SlowHub
from support.market.data_world import noise
from support.market.sale_world import ORDER, TRAIN, announce, sale, world

FILE = SlowHub().add()
WEIGHTS = noise(FILE.size, seed=0)
WITH_HUB = encode_order(replace(decode_order(ORDER), hub=(FILE,)))
ANNOUNCE = announce(spec_hash=order_hash(WITH_HUB), data_mb=4, judged_mb=4, hub_mb=3)


@pytest.fixture(autouse=True)
def small_files_may_take_long(monkeypatch):
    monkeypatch.setattr("cyxnode.protocol.evidence.ranking.HUB_MIN_BYTES_PER_S", 7_500)


async def seller_with_hub(market, hub, buyer, **settings):
    """Return a seller with a real store, which holds the buyer's data, and which reports its downloads."""
    hub.add()
    seller = await market.seller(**settings)
    wire = seller.party.wire
    data = seller.awards.market_jobs.data = DataService(wire, memory_store(10**8, wire.clock), HubFetcher([hub]))
    await data.of_buyer(buyer.party.me).blobs.put(TRAIN, until_ms=2**50)
    queue = SimpleNamespace(
        records=SimpleNamespace(data=data, chain=SimpleNamespace(party=seller.party), is_same_party=operator.eq),
        store=SimpleNamespace(ending={}.get),
        slots=tuple,
        why_paused=str,
    )
    queued = SimpleNamespace(jobs={}, interrupted_jobs=[])
    listing = QueueListing(wire, queue, queued, {}, ModelTurns(queue), seller.awards.market_jobs.downloads.awards)
    wire.serve(QUEUE, QueueRequest, listing.serve)
    return seller


async def decline_hints(buyer, **changes):
    auction, events = sale(buyer, replace(ANNOUNCE, **changes), WITH_HUB)
    outcome = await auction.run()
    assert isinstance(outcome, Unsold)
    return " ".join(event.hint for _, event in events if isinstance(event, Declined))


@pytest.mark.parametrize("hub_mb", [0, 4])
async def test_a_misstated_hub_size_is_held_against_the_buyer(hub_mb, autojump_clock) -> None:
    async with world() as market:
        buyer = await market.buyer()
        seller = await seller_with_hub(market, SlowHub(), buyer)
        assert "differs from the announcement" in await decline_hints(buyer, hub_mb=hub_mb)
        ignored_buyers = seller.quoter.ignored["train"].nodes(seller.bidder.now_ms())
        assert ignored_buyers


async def test_a_failing_hub_is_never_held_against_the_buyer(autojump_clock) -> None:
    async with world() as market:
        buyer = await market.buyer()
        await seller_with_hub(market, SlowHub(is_down=True), buyer)
        for number in range(1, 4):
            assert "HTTP 503" in await decline_hints(buyer, number=number)


async def test_a_slow_download_frees_the_slot_shows_progress_and_ends_in_a_contract(autojump_clock) -> None:
    async with world() as market:
        buyer = await market.buyer()
        seller = await seller_with_hub(market, SlowHub(chunk_s=12), buyer)
        auction, events = sale(buyer, ANNOUNCE, WITH_HUB)
        reports = []
        auction.on_download = lambda entry: reports.append((entry.downloaded_bytes, len(seller.leaser.active_leases)))
        outcome = await auction.run()
        assert isinstance(outcome, Sold)
        assert (FILE.size // 2, 0) in reports
        assert not [event for _, event in events if isinstance(event, Declined)]


async def test_a_stalled_download_ends(autojump_clock) -> None:
    async with world() as market:
        buyer = await market.buyer()
        seller = await seller_with_hub(market, SlowHub(chunk_s=10**6), buyer)
        assert "did not start" in await decline_hints(buyer)
        await trio.sleep(1_000)
        reserved_bytes = seller.awards.market_jobs.data.weights.reserved_bytes
        assert reserved_bytes == 0


async def test_downloads_without_a_contract_have_a_daily_limit(autojump_clock, monkeypatch) -> None:
    monkeypatch.setattr("cyxnode.scheduler.worker.awards.unpaid_downloads.UNPAID_BYTES_PER_DAY", FILE.size * 3 // 2)
    hub = SlowHub()
    async with world() as market:
        buyer = await market.buyer()
        await seller_with_hub(market, hub, buyer)
        hub.contents[FILE.path] = bytes(FILE.size)
        for number, cause in enumerate(("its hash", "its hash", "limit for unpaid downloads"), 1):
            assert cause in await decline_hints(buyer, number=number)
        assert hub.sent_chunks == 16


GATED = replace(FILE, gated=True)
WITH_GATED = replace(decode_order(ORDER), hub=(GATED,))


@pytest.mark.parametrize(
    ("has_token", "known", "buyer", "hint"),
    [
        (True, WEIGHTS, None, ""),
        (True, bytes(FILE.size), None, "has not proved"),
        (True, WEIGHTS, bytes(32), "has not proved"),  # the proof of somebody else's announcement
        (True, None, None, "disagree on whether the weights are gated"),
        (False, WEIGHTS, None, "does not download gated models"),
    ],
    ids=["access", "no access", "copied proof", "no proof", "no token"],
)
async def test_gated_weights_are_only_for_a_buyer_who_has_them(has_token, known, buyer, hint, autojump_clock) -> None:
    async with world() as market:
        sales = await market.buyer()
        seller = await seller_with_hub(market, SlowHub(), sales, has_hub_token=has_token)
        order = encode_order(WITH_GATED)
        key = known and access_key(known[at : at + count] for at, count in GATED.samples(WITH_GATED.secret))
        proof = access_proof(key, job_id(buyer or sales.party.me, 1)) if key else msgspec.UNSET
        announcement = announce(spec_hash=order_hash(order), data_mb=7, judged_mb=7, access=proof)
        job_sale, events = sale(sales, announcement, order)
        outcome = await job_sale.run()
        assert isinstance(outcome, Unsold if hint else Sold) and bool(seller.compute.opened) != bool(hint)
        assert not hint or any(hint in event.hint for _, event in events if isinstance(event, Declined))
        assert has_token or "(1 node without access to the gated model)" in outcome.why
