"""Knowing a blob's CID gives no access to it, and providers keep inputs and results only as long as promised."""

from hashlib import sha256

import pytest
import trio
from msgspec.structs import replace

from cyxnode.executor.inprocess.simulated import SimulatedCompute
from cyxnode.protocol import stored
from cyxnode.protocol.contract.instructions import Close, Release
from cyxnode.protocol.envelope.cid import cid_of
from cyxnode.protocol.hub import HubFile, HubTensor
from cyxnode.protocol.order import decode_order, encode_order
from cyxnode.protocol.ports.compute import Order
from cyxnode.protocol.ports.hub import HubFailed
from cyxnode.scheduler.contract.retention import RECORDS
from cyxnode.scheduler.data.service import gather_order
from cyxnode.scheduler.data.source import NotFetched
from support.market.deal_world import is_seated, open_deals, sample_order
from support.market.stored_blobs import DAY_MS, HOUR_MS, ROWS, finished_deal, holds, reboot


def order_naming(**cids):
    order = sample_order(seed=9)
    return Order(encode_order(replace(decode_order(order.encoded), **cids)), order.blobs)


@pytest.mark.slow
@pytest.mark.parametrize("field", ["train", "validation", "fixed"])
@pytest.mark.parametrize("provider", ["worker", "juror0"])
async def test_a_provider_neither_uses_nor_serves_the_blobs_of_another_buyer(autojump_clock, provider, field):
    async with open_deals() as world:
        deal = await finished_deal(world)
        thief = await world.add("thief")
        for content in (ROWS, deal.weights()):
            assert holds(world[provider], content)
            theft = await world.start(
                order_naming(**{field: cid_of(content)}), buyer="thief", worker=provider, min_jury=0, fee=0
            )
            assert (await theft.closed()).paid_units == 0
            with pytest.raises(NotFetched):
                await thief.node.data.fetch(cid_of(content), [world[provider].me], job=theft.job, max_bytes=1_000)


async def test_a_buyer_need_not_upload_a_result_that_it_has_bought(autojump_clock):
    async with open_deals() as world:
        deal = await finished_deal(world)
        next_deal = await world.start(order_naming(train=cid_of(deal.weights())))
        assert (await next_deal.closed()).paid_units == next_deal.contract.terms.units


async def test_a_buyer_cannot_name_its_unpaid_result_as_an_input(autojump_clock):
    async with open_deals(juror=lambda: SimulatedCompute(judge_s=60)) as world:
        deal = await world.start(follow=False)
        await deal.until(is_seated)
        buyer = world["buyer"].me
        order = order_naming(train=cid_of(deal.weights()))
        with pytest.raises(NotFetched):
            await gather_order(world["worker"].node.data.of_buyer(buyer), bytes(32), order.encoded, [buyer])
        await world["worker"].ledger.submit(Close(deal.job))
        await trio.sleep(120)
        assert not holds(world["worker"], deal.weights())


@pytest.mark.parametrize("holder", ["buyer", "juror0"])
async def test_a_worker_cannot_claim_the_result_of_another_job_by_its_cid(autojump_clock, holder):
    async with open_deals() as world:
        deal = await finished_deal(world, follow=True)
        thief = await world.add("thief")
        theft = await world.start(worker="thief", work=False)
        assert holds(world[holder], deal.weights())
        with pytest.raises(NotFetched):
            await world[holder].node.records.view_output(theft.contract, cid_of(deal.weights()), [thief.me], 1_000)


async def test_a_small_blob_cannot_be_passed_off_as_a_hub_file(autojump_clock):
    file = HubFile(
        repository="me/model", revision="c0" * 20, path="model.safetensors", sha256=sha256(ROWS).digest(),
        size=len(ROWS), tensors=(HubTensor(0, "float32", 8),),
    )  # fmt: skip
    async with open_deals(0) as world:
        assert await world["worker"].store.put(ROWS, until_ms=2**50) == file.cid
        with pytest.raises(HubFailed):
            await world["worker"].node.data.lend_hub_file(file, [world["buyer"].me], job=bytes(32))


async def test_inputs_are_gone_an_hour_after_the_job(autojump_clock, skip_ms):
    async with open_deals() as world:
        deal = await finished_deal(world)
        skip_ms(HOUR_MS)
        assert not any(holds(world[name], ROWS) for name in ("worker", *world.jurors))
        assert all(holds(world[name], deal.weights()) for name in world.holders(deal))


async def test_inputs_stay_while_another_job_of_their_buyer_needs_them(autojump_clock, skip_ms):
    async with open_deals() as world:
        waiting = await world.start(sample_order(seed=2, train=ROWS), follow=False, work=False)
        worker = world["worker"]
        worker.node.records.open(waiting.job, world["buyer"].me, worker.me, order=waiting.order.encoded)
        await finished_deal(world)
        skip_ms(DAY_MS)
        assert holds(worker, ROWS)


@pytest.mark.parametrize("is_older_store", [False, True])
async def test_an_unfetched_result_survives_a_holiday(autojump_clock, skip_ms, is_older_store):
    async with open_deals() as world:
        deal = await finished_deal(world)
        worker = world["worker"]
        if is_older_store:
            record = worker.node.records.of(deal.job)
            worker.journal.put(RECORDS + deal.job, stored.encode(replace(record, inherited_blobs=None)))
            cid = await worker.store.put(deal.weights(), until_ms=record.until_ms)
            worker.store.namespace(record.requester).drop(cid)
        world.kill(*world.jurors)
        skip_ms(30 * DAY_MS)
        await reboot(world, "worker")
        assert holds(worker, deal.weights())
        deal.follow()
        await deal.outcome()
        assert deal.saved == [deal.weights()]


async def test_a_fetched_result_is_deleted_after_a_week(autojump_clock, skip_ms):
    async with open_deals() as world:
        deal = await finished_deal(world, follow=True)
        weights = deal.weights()
        holders = world.holders(deal)
        await world["buyer"].ledger.submit(Release(deal.job))
        for days, is_kept in ((6, True), (2, False)):
            skip_ms(days * DAY_MS)
            for name in holders:
                await reboot(world, name)
                assert holds(world[name], weights) == is_kept
