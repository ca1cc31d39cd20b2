"""A paid result stays on its worker until its buyer has it or gives it up, or the owner evicts it."""

import pytest
import trio
from msgspec.structs import replace

from cyxnode.cli.dashboard.text import kept_result_lines
from cyxnode.executor.inprocess.simulated import fixed_verdict
from cyxnode.node.owner.eviction import evict_by_prefix, evict_results_of
from cyxnode.node.status.node import kept_results_report
from cyxnode.protocol import stored
from cyxnode.protocol.contract.instructions import Release
from cyxnode.protocol.errors import DiskFull, Refusal
from cyxnode.protocol.ports.compute import ClaimStatus
from cyxnode.protocol.units import base58
from cyxnode.scheduler.buyer.result_release import release_result
from cyxnode.scheduler.contract.kept_results import KeptResults
from cyxnode.scheduler.contract.records import UNDELIVERED
from cyxnode.scheduler.contract.retention import RECORDS, is_due
from support.market.deal_world import DISK_BYTES, make_private, open_deals
from support.market.group_world import open_group, until
from support.market.node_world import sample_request
from support.market.stored_blobs import DAY_MS, HOUR_MS, finished_deal, holds, reboot


def survives_a_full_disk(machine, content):
    inventory = machine.store._inventory
    inventory.quota_bytes = 0
    inventory.evict_overdraft()
    inventory.quota_bytes = DISK_BYTES
    return holds(machine, content)


def store_as_0_8(worker, deal):
    record = replace(worker.node.records.of(deal.job), is_result_handled=False)
    worker.journal.put(RECORDS + deal.job, stored.encode(record))
    worker.journal.put(UNDELIVERED + deal.job, b"")
    worker.journal.put(b"results-adopted", b"")


async def release(world, deal, sender="buyer"):
    await release_result(world[sender].node.party.wire, world["worker"].me, deal.job)


@pytest.mark.parametrize("is_from_0_8", [False, True])
async def test_it_outlasts_months_a_restart_and_a_full_disk_but_a_jurors_copy_does_not(
    autojump_clock, skip_ms, is_from_0_8
):
    async with open_deals() as world:
        deal = await finished_deal(world)
        worker, juror = (world[name] for name in world.holders(deal)[:2])
        if is_from_0_8:
            store_as_0_8(worker, deal)
        skip_ms(100 * DAY_MS)
        await reboot(world, "worker")
        assert survives_a_full_disk(worker, deal.weights())
        assert holds(juror, deal.weights()) and not survives_a_full_disk(juror, deal.weights())
        world.kill(*world.jurors)
        deal.follow()
        await deal.outcome()
        assert deal.saved == [deal.weights()]


@pytest.mark.parametrize("was_fetched", [False, True])
async def test_a_result_of_0_8_is_kept_from_the_start_until_the_chain_is_asked(autojump_clock, skip_ms, was_fetched):
    async with open_deals() as world:
        deal = await finished_deal(world)
        worker = world["worker"]
        weights = deal.weights()
        store_as_0_8(worker, deal)
        if was_fetched:
            await world["buyer"].ledger.submit(Release(deal.job))
        skip_ms(8 * DAY_MS)
        assert is_due(worker.journal, worker.node.party.wire.clock.unix_ms())  # so that no pass follows the start
        for _ in range(2):
            await reboot(world, "worker")
            assert survives_a_full_disk(worker, weights)
        skip_ms(2 * HOUR_MS)
        worker.node.records.prune()
        await trio.sleep(1)
        assert survives_a_full_disk(worker, weights) is not was_fetched


async def test_pruning_goes_on_if_the_disk_is_too_full_for_a_review(autojump_clock, skip_ms, monkeypatch):
    async def fill_disk(*_):
        raise DiskFull("the disk is full")

    async with open_deals() as world:
        deal = await finished_deal(world)
        records = world["worker"].node.records
        last_job = b"\xff" * 32
        records.open(last_job, world["buyer"].me, world["juror0"].me)
        monkeypatch.setattr(KeptResults, "review", fill_disk)
        skip_ms(8 * DAY_MS)
        records.prune()
        await trio.sleep(1)
        assert records.get(last_job) is None and records.get(deal.job) is not None


@pytest.mark.parametrize("way", ["discard", "evict the job", "evict the buyer", "evict the home", "remove the home"])
async def test_a_released_result_is_only_cached_also_after_a_restart(autojump_clock, skip_ms, way):
    async with open_deals() as world:
        await make_private(world)
        deal = await finished_deal(world)
        worker = world["worker"]
        assert survives_a_full_disk(worker, deal.weights())
        if way == "discard":
            await release(world, deal)
        elif way == "evict the job":
            assert evict_by_prefix(worker.node, base58(deal.job)[:6]).has_ended
        elif way == "remove the home":
            roster = worker.node.party.wire.members
            roster.publish(roster.signed.content.without_home(roster.signed.content.homes[0]))
        else:
            buyer = "buyer" if way == "evict the home" else base58(world["buyer"].me)[:10]
            assert not evict_results_of(worker.node, "nobody").matches
            assert evict_results_of(worker.node, buyer).matches == (base58(deal.job),)
        skip_ms(2 * HOUR_MS)
        worker.node.records.prune()
        await trio.sleep(1)
        await reboot(world, "worker")
        assert holds(worker, deal.weights()) and not survives_a_full_disk(worker, deal.weights())


async def test_the_chain_tells_a_worker_that_was_off_that_its_buyer_has_fetched_from_a_juror(autojump_clock, skip_ms):
    async with open_deals() as world:
        deal = await finished_deal(world)
        weights = deal.weights()
        world.kill("worker")
        deal.follow()
        await deal.outcome()
        await world["buyer"].ledger.submit(Release(deal.job))
        skip_ms(8 * DAY_MS)
        await reboot(world, "worker")
        assert deal.saved == [weights] and not holds(world["worker"], weights)


async def test_only_its_buyer_can_release_a_result_and_only_at_the_end(autojump_clock):
    async with open_deals() as world:
        deal = await world.start(follow=False)
        await trio.sleep(1)
        with pytest.raises(Refusal, match="has not ended"):
            await release(world, deal)
        await deal.closed()
        await trio.sleep(5)
        with pytest.raises(Refusal, match="no such job of yours"):
            await release(world, deal, "juror0")
        assert world["worker"].node.kept_results.is_kept(deal.job)


async def test_unpaid_work_is_not_kept(autojump_clock):
    async with open_deals() as world:
        for name in world.jurors:
            world[name].compute.says = fixed_verdict(ClaimStatus.INVALID)
        assert not (await finished_deal(world)).contract.paid_units
        assert not world["worker"].node.kept_results.results()


async def test_a_later_job_with_the_same_intermediate_result_does_not_delete_it(autojump_clock):
    async with open_deals() as world:
        deal = await finished_deal(world)
        await reboot(world, "worker")
        records = world["worker"].node.records
        later_job = bytes(32)
        records.open(later_job, world["buyer"].me, world["worker"].me, claims=records.get(deal.job).claims)
        records.drop_superseded(later_job, b"another claim")
        assert holds(world["worker"], deal.weights())


async def test_the_owner_sees_a_result_until_its_buyer_fetches_it(autojump_clock):
    async with open_group() as (group, pc):
        job = await group.detach(sample_request())
        await until(lambda: kept_results_report(pc.node).count)
        report = kept_results_report(pc.node)
        assert report.size_bytes >= len(job.weights_at(job.request.units))
        assert [base58(job.id)[:10], "buyer"] in [line.split()[:2] for line in kept_result_lines(report)]
        await job.result()
        assert not list(kept_result_lines(kept_results_report(pc.node)))
