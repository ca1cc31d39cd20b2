"""The rules for unreadable orders, local networks, slow workers, an empty faucet and restores."""

from dataclasses import replace

import pytest
import trio

from cyxnode.client.requester.checkpoint import computed_checkpoint, last_checkpoint
from cyxnode.executor.inprocess.simulated import SimulatedWork
from cyxnode.protocol.errors import DeviceFailed, LocalError, RemoteError
from cyxnode.protocol.limits.trade import LARGE_POOL_MIN_MFLOP_PER_S, LARGE_UNIT_MFLOP
from cyxnode.scheduler.buyer.log.phases import JobPhase
from cyxnode.simulation.plan import A100
from cyxnode.simulation.world.world import REAL_BALANCE
from support.chain.chain_backups import back_up
from support.market.group_world import WEAK_MACHINE, open_group, until
from support.market.node_world import MACHINE, sample_request

pytestmark = pytest.mark.slow


async def test_a_juror_that_cannot_read_an_order_is_absent_until_it_is_updated(autojump_clock, monkeypatch):
    def refuse_new_field(encoded):
        raise RemoteError("the order cannot be read: unknown field")

    async with open_group(MACHINE, WEAK_MACHINE) as (group, _, juror):
        with monkeypatch.context() as patch:
            patch.setattr("cyxnode.scheduler.juror.verification.decode_order", refuse_new_field)
            job = await group.detach(sample_request())
            await until(lambda: job.entry.state == "no jurors", 60)
            await group.shut_down(juror)
        await trio.sleep(1)
        await group.world.start(juror)
        await job.assert_ends_by_itself()


@pytest.mark.parametrize("home", ["buyer", "friend"])
async def test_a_local_job_has_a_jury_only_if_it_fits_the_gpu_twice_or_demands_one(autojump_clock, home):
    async with open_group(A100, A100, homes=("buyer", home)) as (group, pc, _), group.command() as (service, _):
        half_mb = pc.compute.slots[0].judging_mb // 2
        large_job = sample_request().with_size(memory_mb=half_mb + 1)
        requests = sample_request().with_size(memory_mb=half_mb), large_job, large_job.with_terms(min_jurors=1)
        assert [(await service.priced(request)).jury.min_jury for request in requests] == [1, home == "friend", 1]


async def test_a_slow_member_works_in_a_large_pool_but_is_no_juror_there(autojump_clock):
    old_gpu = replace(MACHINE, mflop_per_s=LARGE_POOL_MIN_MFLOP_PER_S // 2)
    async with open_group(old_gpu, old_gpu) as (group, pc, _):
        job = await group.detach(sample_request(2).with_size(work_mflop=3 * LARGE_UNIT_MFLOP))
        assert not (await group.world.ledger(pc.key).roll(job.request.pool)).places
        await job.assert_ends_by_itself()


async def test_the_default_budget_ignores_an_absurd_rate(autojump_clock):
    machines = MACHINE, replace(MACHINE, rate=2_000_000), replace(MACHINE, rate=4_000_000)
    async with open_group(*machines) as (group, *_), group.command() as (service, _):
        quote = await service.priced(sample_request())
        _, high_price, absurd_price = sorted(service.prices(quote.request))
        assert high_price <= quote.price_limit < absurd_price


async def test_a_person_waits_for_an_empty_faucet_and_a_script_does_not(autojump_clock):
    async def refill_later(micro_cyx):
        return await faucet(micro_cyx) if trio.current_time() > refilled_at_s else "today's quota is used"

    request = sample_request().with_terms(budget=2 * REAL_BALANCE, waits_for_provider=True)
    async with open_group() as (group, _), group.command() as (service, _):
        faucet = service.funds.faucet
        service.funds.faucet = refill_later
        refilled_at_s = trio.current_time() + 30
        with pytest.raises(LocalError, match="today's quota is used"):
            await service.submit(request.with_terms(is_unattended=True))
        assert (await service.submit(request)).phase is JobPhase.SETTLED
        assert "for the network's faucet" in str(group.events)


async def test_weights_whose_payment_a_restore_has_lost_go_to_their_buyer_alone(autojump_clock):
    async with open_group(MACHINE, WEAK_MACHINE) as (group, _, other):
        restore = back_up(group.world.cluster)
        job = await group.detach(sample_request(200))
        await until(lambda: job.contract.closed)
        restore()
        async with group.command() as (service, _):
            checkpoint = await last_checkpoint(service, job.log)
            assert (checkpoint.result, checkpoint.units, checkpoint.is_paid) == (job.weights_at(200), 200, False)
            record = service.purchases.records.of(job.id)
            assert await computed_checkpoint(other.node.data, job.id, record) is None
        group.auditor.violations.clear()  # A restore undoes payments.


async def test_an_open_claim_that_cannot_be_replayed_can_still_be_accepted(autojump_clock, monkeypatch):
    async def differ(*arguments):
        raise DeviceFailed("the replay gives other bits")

    monkeypatch.setattr(SimulatedWork, "copy", differ)
    async with open_group(MACHINE, WEAK_MACHINE) as (group, _, _):
        job = await group.detach(sample_request())
        await until(lambda: job.entry.state == "refused", 900)
        assert "the replay gives other bits" in job.entry.reason
        async with group.command() as (service, _):
            await service.decisions.accept(job.log)
        await job.assert_ends_by_itself()
