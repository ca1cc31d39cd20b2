"""Tests that a pause keeps the contract, frees the device and costs no deposit, and that waiting frees the slot."""

import pytest
import trio

from cyxnode.executor.inprocess.simulated import SimulatedCompute, SimulatedWork, fixed_verdict
from cyxnode.p2p.store.store import BlobStore
from cyxnode.protocol.contract.instructions import Claim, Notice
from cyxnode.protocol.envelope import codec
from cyxnode.protocol.errors import ExecutionFailed, TransactionUnknown
from cyxnode.protocol.evidence.frozen.receipt3 import WorkReport
from cyxnode.protocol.limits.deal import TURN_IDLE_S
from cyxnode.protocol.ports.compute import ClaimStatus
from cyxnode.scheduler.contract.records import HOLDS_INPUTS
from cyxnode.simulation.world.clock import VirtualClock
from support.market.deal_world import DISK_BYTES, PAY, UNITS, is_seated, make_private, open_deals, sample_order

DAY_S = 86_400
NO_JURY = {"min_jury": 0, "fee": 0}


def pause(world):
    world["worker"].node.pause({"cpu0": "its owner plays"}, ["cpu0"])


def resume(world):
    world["worker"].node.pause({}, ())


def is_free(world):
    return not world["worker"].compute.sessions and not world["worker"].node.leaser.busy


def slow_juror():
    return SimulatedCompute(judge_s=40)


async def start_private(world, order=None, has_faucet=False, **terms):
    """Start a contract on a network with a member list, whose buyer is away."""
    await make_private(world, has_faucet=has_faucet)
    return await world.start(order, follow=False, **terms)


async def assert_undisturbed(deal):
    await deal.closed()
    deal.follow()
    await deal.outcome()
    assert deal.saved == [deal.weights()]
    assert deal.world.gains("worker") == (PAY * len(deal.world.deals),)


@pytest.mark.slow
@pytest.mark.parametrize("terms", [{}, NO_JURY])
@pytest.mark.parametrize("after_s", [0, 5.5, 14.9, 15.01, 15.5, 16.5, 19, 25, 33, 36])
async def test_a_pause_at_any_moment_frees_the_device_and_changes_no_result(autojump_clock, after_s, terms):
    async with open_deals() as world:
        deal = await start_private(world, instalments=2, **terms)
        await trio.sleep(after_s)
        pause(world)
        await trio.sleep(1)
        claims = deal.contract.claims
        await trio.sleep(9)
        assert is_free(world)
        worked_s = world["worker"].compute.worked_s
        await trio.sleep(100)
        assert world["worker"].compute.worked_s == worked_s
        assert (deal.contract.claims, deal.contract.claim) == (claims, None)
        resume(world)
        await assert_undisturbed(deal)
        assert deal.contract.claims == 2


async def test_paused_time_is_neither_compute_time_nor_throughput(autojump_clock):
    async with open_deals(1) as world:
        observed_units = []
        deal = await start_private(world, **NO_JURY)
        world["worker"].node.worker.computed = lambda job, units: observed_units.append(units)
        await trio.sleep(12)
        pause(world)
        await trio.sleep(300)
        assert not world["worker"].node.worker.has_work
        resume(world)
        await assert_undisturbed(deal)
        (stored_claim,) = world["worker"].node.records.of(deal.job).claims
        assert world["worker"].compute.worked_s == UNITS and observed_units == [0]
        assert codec.decode(stored_claim.claim.report, WorkReport, max_bytes=1_024).compute_time_ms == 1_000 * UNITS


@pytest.mark.parametrize("is_frozen", [False, True])
async def test_slow_steps_end_neither_a_frozen_job_nor_a_members_job(autojump_clock, is_frozen):
    async with open_deals(1, worker=SimulatedCompute(unit_s=10)) as world:
        deal = await (world.start(follow=False, **NO_JURY) if is_frozen else start_private(world, **NO_JURY))
        await trio.sleep(1)
        if is_frozen:
            world["worker"].node.pause({"cpu0": "too hot"}, ())
        await trio.sleep(10 * UNITS)
        assert (await deal.closed()).paid_units == UNITS


async def test_an_open_claim_is_served_from_disk_during_a_pause(autojump_clock):
    async with open_deals(juror=slow_juror) as world:
        deal = await start_private(world)
        await deal.until(lambda contract: contract.claim)
        pause(world)
        await world["worker"].node.worker.wait_until_released()
        assert is_seated(deal.contract)
        world["worker"].compute.work = None
        await assert_undisturbed(deal)


async def test_a_claim_that_lands_during_a_pause_is_served(autojump_clock):
    def delay_claim(instructions):
        if isinstance(instructions[-1], Claim):
            delayed.extend(instructions)
            pause(world)
            raise TransactionUnknown("signature", "no confirmation")

    async with open_deals() as world:
        delayed = []
        world["worker"].ledger.before = delay_claim
        deal = await start_private(world)
        await trio.sleep(50)
        assert is_free(world)
        world.chain.program.execute(world["worker"].me, delayed)
        await assert_undisturbed(deal)


async def test_a_pause_frees_the_device_while_the_chain_cannot_seat_a_claim(autojump_clock):
    async with open_deals() as world:
        deal = await start_private(world)
        await deal.until(lambda contract: contract.claim)
        world["worker"].ledger.away = True
        pause(world)
        await trio.sleep(TURN_IDLE_S + 1)
        assert is_free(world)
        world["worker"].ledger.away = False
        await assert_undisturbed(deal)


async def test_jurors_that_return_during_a_pause_get_the_claims_afterwards(autojump_clock):
    async with open_deals() as world:
        world.kill(*world.jurors)
        deal = await start_private(world, instalments=3)
        await trio.sleep(25)
        pause(world)
        await world.restart(*world.jurors)
        await trio.sleep(60)
        assert is_free(world) and not deal.contract.claims
        resume(world)
        await assert_undisturbed(deal)


@pytest.mark.parametrize("is_paused_first", [False, True])
async def test_a_notice_and_a_pause_cost_no_deposit(autojump_clock, is_paused_first):
    async with open_deals() as world:
        deal = await start_private(world, sample_order(300))
        await trio.sleep(100.5)
        if is_paused_first:
            pause(world)
            await trio.sleep(5)
        await world["buyer"].ledger.submit(Notice(deal.job))
        await world["worker"].node.worker.runs[deal.job].followed.refresh()
        pause(world)
        contract = await deal.closed(within_s=60)
        assert bool(contract.paid_units) != is_paused_first
        assert not world.chain.program.purses[world["worker"].me].failed


async def test_a_session_that_is_killed_during_a_pause_keeps_its_checkpoints(autojump_clock, monkeypatch):
    work = SimulatedWork.work

    async def die_when_stopped(session, emit, units):
        done = await work(session, emit, units)
        if done.ended:
            raise ExecutionFailed("the process was killed")
        return done

    monkeypatch.setattr(SimulatedWork, "work", die_when_stopped)
    async with open_deals(1) as world:
        deal = await start_private(world, **NO_JURY)
        for change in (pause, resume) * 3:
            await trio.sleep(7)
            change(world)
        await assert_undisturbed(deal)
        assert world["worker"].compute.worked_s == UNITS


async def test_without_a_member_list_a_pause_keeps_the_contract_of_an_absent_buyer(autojump_clock):
    async with open_deals() as world:
        deal = await world.start(follow=False)
        world.kill("buyer")
        await trio.sleep(20)
        pause(world)
        await trio.sleep(100)
        assert is_free(world) and not deal.contract.claims
        resume(world)
        assert (await deal.closed()).paid_units == UNITS


@pytest.mark.parametrize("is_from_release_0_4", [False, True])
@pytest.mark.parametrize("after_s", [5, 20])
async def test_a_paused_job_and_its_result_each_survive_30_days(autojump_clock, after_s, is_from_release_0_4):
    async def switch_off_for_30_days():
        world.kill("worker")
        await trio.sleep(30 * DAY_S)
        worker.store = BlobStore(worker.store._storage, DISK_BYTES, VirtualClock())
        await world.nursery.start(world._run, "worker")
        await trio.sleep(5)
        worker.store.room()
        await worker.node.worker.resume()

    async with open_deals(1) as world:
        worker = world["worker"]
        deal = await start_private(world, instalments=2, **NO_JURY)
        world.kill("buyer", "juror0")
        await trio.sleep(after_s)
        pause(world)
        await trio.sleep(2)
        if is_from_release_0_4:
            worker.journal.put(HOLDS_INPUTS + deal.job, b"")
        await switch_off_for_30_days()
        await deal.closed()
        await trio.sleep(1)
        await switch_off_for_30_days()
        record = worker.node.records.of(deal.job)
        assert not any(map(worker.node.records.data_for(record).blobs.size, record.order_blobs))
        await world.restart("buyer")
        await deal.outcome()
        assert deal.saved == [deal.weights()] and worker.compute.worked_s == UNITS


@pytest.mark.slow
@pytest.mark.parametrize("state", ["computing", "paused", "no jurors", "absent jury", "refused"])
async def test_down_keeps_a_members_contract_and_does_not_wait_for_it(autojump_clock, state):
    async with open_deals() as world:
        deal = await start_private(world)
        node = world["worker"].node
        if state == "refused":
            for name in world.jurors:
                world[name].compute.says = fixed_verdict(ClaimStatus.INVALID)
        if state == "absent jury":
            await deal.until(lambda contract: contract.claim)
        if state in ("no jurors", "absent jury"):
            world.kill(*world.jurors)
        if state == "paused":
            pause(world)
        await trio.sleep(10 if state == "computing" else 100)
        with trio.fail_after(3):
            await node.leave(drain=True)
            await node.wait_for_duties(lambda duties: None)
        assert not world["worker"].compute.sessions and not deal.contract.closed
        world.kill("worker")
        await world.restart(*(name for name in world.machines if world[name].scope is None))
        if state != "refused":
            await assert_undisturbed(deal)


async def test_a_job_that_waits_for_jurors_lends_its_slot_and_claims_between_the_others_instalments(autojump_clock):
    async with open_deals() as world:
        worker = world["worker"]
        world.kill(*world.jurors)
        first = await start_private(world)
        await trio.sleep(45)
        assert is_free(world)
        second = await world.start(sample_order(300), follow=False, instalments=3, **NO_JURY)
        await world.restart(*world.jurors)
        await first.until(is_seated)
        await trio.sleep(1)
        assert second.contract.paid_units == 100 and worker.compute.sessions == 1
        await second.closed()
        await assert_undisturbed(first)


async def test_a_job_that_is_an_instalment_ahead_of_its_jurors_gives_its_slot_back(autojump_clock):
    async with open_deals(juror=slow_juror) as world:
        deal = await start_private(world, instalments=3)
        await deal.until(is_seated)
        await trio.sleep(35)
        assert is_free(world) and not deal.contract.paid_units
        await assert_undisturbed(deal)
