"""Tests what a worker does when jurors are missing or refuse, and when its buyer accepts unverified work."""

from dataclasses import replace

import msgspec
import pytest
import trio

from cyxnode.executor.inprocess.simulated import fixed_verdict
from cyxnode.protocol.contract.instructions import Accept, Claim
from cyxnode.protocol.contract.statements import acceptance_message
from cyxnode.protocol.errors import Refusal, TransactionUnknown
from cyxnode.protocol.limits import deal as limits
from cyxnode.protocol.messages.deal import Acceptance, AcceptRequest, Unpaid, UnpaidRequest
from cyxnode.protocol.ports.compute import ClaimStatus
from cyxnode.scheduler.contract import instalments
from cyxnode.scheduler.wire.protocols import ACCEPT, UNPAID
from cyxnode.scheduler.worker.bidding.leases import Lease
from cyxnode.scheduler.worker.claims.cooldown import BuyerCooldown
from cyxnode.scheduler.worker.training import backlog
from support.market.deal_world import PAY, PRICE, SECOND_BUYER_KEY, deposit_of, is_seated, make_private, open_deals

DAY_S = 86_400


def set_verdicts(world, status):
    for name in world.jurors:
        world[name].compute.says = status and fixed_verdict(status)


async def ask_worker(deal, protocol, message, sender):
    wire = deal.world[sender].node.party.wire
    return (await wire.ask(deal.world["worker"].me, protocol, message, Unpaid)).message


async def unpaid(deal, sender="buyer"):
    return await ask_worker(deal, UNPAID, UnpaidRequest(deal.job), sender)


async def accept(deal, *all_units, signer="buyer"):
    machine = deal.world[signer]
    acceptances = tuple(
        Acceptance(units, machine.key.sign(acceptance_message(*machine.node.chain.network, deal.contract, units)))
        for units in all_units
    )
    return await ask_worker(deal, ACCEPT, AcceptRequest(deal.job, acceptances), "buyer")


async def restart_worker(world):
    world.kill("worker")
    await world.restart("worker")


async def start_without_jurors(world, *, after_seat=False, wait_s=120):
    deal = await world.start(instalments=5)
    if after_seat:
        await deal.until(is_seated)
    world.kill(*world.jurors)
    await trio.sleep(wait_s)
    return deal


async def start_refused(world, **network):
    await make_private(world, **network)
    set_verdicts(world, ClaimStatus.INVALID)
    deal = await world.start(instalments=3, follow=False)
    await trio.sleep(60)
    set_verdicts(world, None)
    return deal


@pytest.mark.slow
@pytest.mark.parametrize("after_seat", [False, True])
@pytest.mark.parametrize("is_private", [False, True])
async def test_only_with_a_faucet_does_the_worker_compute_on_without_jurors(autojump_clock, is_private, after_seat):
    async with open_deals() as world:
        if is_private:
            await make_private(world)
        deal = await start_without_jurors(world, after_seat=after_seat, wait_s=25)
        await restart_worker(world)
        await trio.sleep(120)
        report = await unpaid(deal)
        assert (report.state, len(report.instalments)) == ("no jurors", 5 if is_private else 1 + after_seat)
        assert "jurors" in report.reason and report.reason in str(world["buyer"].events)
        assert not world["worker"].compute.sessions
        await world.restart(*world.jurors)
        outcome = await deal.outcome()
        assert [len(claim.approvals) for claim in outcome.work.claims] == [2] * 5
        assert deal.saved == [deal.weights()] and world.gains("worker") == (PAY,)
        assert len(world["worker"].reached("worked")) == 5, "no instalment is computed twice"


async def test_when_jurors_return_the_worker_claims_before_its_next_instalment(autojump_clock):
    async with open_deals() as world:
        await make_private(world)
        world["worker"].compute.unit_s = 20
        deal = await world.start(instalments=3, unit_s=20)
        world.kill(*world.jurors)
        await world.restart(*world.jurors, after_s=280)
        assert world["worker"].node.worker.runs[deal.job].is_computing
        await deal.until(lambda contract: contract.claims, within_s=130)
        assert (
            len(world["worker"].reached("worked")) == 2 and not world["worker"].node.worker.runs[deal.job].is_computing
        )
        await deal.outcome()
        assert deal.saved == [deal.weights()] and world.gains("worker") == (PAY,)


@pytest.mark.slow
@pytest.mark.parametrize("limit", ["the disk has no room", "--max-disk", "1 instalments wait"])
async def test_the_backlog_is_bounded(autojump_clock, monkeypatch, limit):
    async with open_deals() as world:
        await make_private(world)
        worker = world["worker"]
        if limit == "--max-disk":
            worker.node.worker.policy.checkpoints_bytes = 10**6
        elif "disk" in limit:
            monkeypatch.setattr(worker.store._inventory, "quota_bytes", 10**7)
        else:
            monkeypatch.setattr(backlog, "UNPAID_MAX", 1)
        deal = await start_without_jurors(world)
        assert len((await unpaid(deal)).instalments) == 1 and limit in str(worker.events)
        await world.restart(*world.jurors)
        await deal.outcome()
        assert deal.saved == [deal.weights()]


@pytest.mark.parametrize("after_seat", [False, True])
async def test_accepted_instalments_are_paid_without_buyer_or_jurors_after_a_restart(autojump_clock, after_seat):
    def lose_confirmation(instructions):
        transactions.append([type(instruction) for instruction in instructions[:2]])
        raise TransactionUnknown("signature", "no confirmation")

    async with open_deals() as world:
        await make_private(world)
        deal = await start_without_jurors(world, after_seat=after_seat)
        transactions = []
        ledger = world["worker"].ledger
        ledger.away = True
        report = await accept(deal, *(instalment.units for instalment in (await unpaid(deal)).instalments))
        assert all(instalment.accepted for instalment in report.instalments) and not deal.contract.paid_units
        world.kill("worker", "buyer")
        ledger.away = False
        ledger.after = lose_confirmation
        await world.restart("worker")
        await deal.closed(within_s=30)
        assert transactions == [[Accept] if after_seat else [Claim, Accept], *[[Claim, Accept]] * 4]
        await world.restart("buyer")
        await deal.outcome()
        assert deal.saved == [deal.weights()] and world.gains("buyer", "worker") == (-PRICE, PAY)


async def test_jurors_verify_the_instalments_after_accepted_ones(autojump_clock):
    async with open_deals() as world:
        await make_private(world)
        deal = await start_without_jurors(world)
        await accept(deal, 6, 12)
        await world.restart(*world.jurors)
        claims = (await deal.outcome()).work.claims
        assert [(bool(claim.acceptance), len(claim.approvals)) for claim in claims] == [(1, 0)] * 2 + [(0, 2)] * 3
        assert deal.saved == [deal.weights()] and world.gains("worker") == (PAY,)


async def test_jurors_refuse_a_history_with_a_wrong_acceptance(autojump_clock, monkeypatch):
    def encode_forged(claims):
        return msgspec.msgpack.encode([msgspec.structs.replace(claim, acceptance=bytes(64)) for claim in claims])

    monkeypatch.setattr(instalments, "encode_history", encode_forged)
    async with open_deals() as world:
        deal = await start_without_jurors(world)
        await accept(deal, 6)
        await world.restart(*world.jurors)
        assert (await deal.closed()).paid_units == 6
        await trio.sleep(5)
        assert "lacks the approvals of claim 1" in (await unpaid(deal)).reason


async def test_unusable_requests_change_nothing(autojump_clock):
    async with open_deals() as world:
        await world.add("stranger")
        deal = await start_without_jurors(world)
        with pytest.raises(Refusal, match="not the worker of this buyer"):
            await unpaid(deal, "stranger")
        with pytest.raises(Refusal, match="not the buyer's"):
            await accept(deal, 6, signer="stranger")
        with pytest.raises(Refusal, match="no computed instalment ends at unit 12"):
            await accept(deal, 6, 12)
        await trio.sleep(30)
        assert not deal.contract.claims


async def test_a_refused_claim_stays_open_for_a_day_and_is_not_shown_again(autojump_clock):
    async with open_deals() as world:
        deal = await start_refused(world)
        report = await unpaid(deal)
        assert report.state == "refused" and len(report.opinions) == 2
        assert "juror's device: CPU" in report.reason and "worker's device: CPU" in report.reason
        assert not world["worker"].compute.sessions
        world.kill("worker", *world.jurors)
        await world.restart(*world.jurors, "worker", after_s=DAY_S - 300)
        await trio.sleep(120)
        assert await unpaid(deal) == report
        contract = await deal.closed(within_s=180)
        assert (contract.claims, contract.paid_units) == (1, 0)


async def test_a_buyer_that_was_offline_learns_why_its_contract_was_closed(autojump_clock):
    async with open_deals() as world:
        set_verdicts(world, ClaimStatus.INVALID)
        deal = await world.start()
        world.kill("buyer")
        await deal.closed()
        await restart_worker(world)
        await world.restart("buyer")
        assert "juror's device: CPU, 1 thread; worker's device: CPU" in (await deal.outcome()).cause


async def test_a_notice_ends_a_refused_claim(autojump_clock):
    async with open_deals() as world:
        deal = await start_refused(world)
        deal.follow()
        await trio.sleep(1)
        await deal.cancel()
        await deal.closed(within_s=10)
        assert world.gains("buyer", "worker") == (0, -deposit_of(PRICE // 3))


async def test_an_accepted_refusal_is_paid_and_the_job_continues_when_its_slot_is_free(autojump_clock):
    async with open_deals() as world:
        deal = await start_refused(world)
        await restart_worker(world)
        await trio.sleep(5)
        worker = world["worker"]
        leases = worker.node.queue.leases.by_job
        assert not leases
        leases[b"another job"] = Lease((worker.compute.slots[0].name,))
        await accept(deal, 10)
        await trio.sleep(60)
        assert deal.contract.paid_units == 10 and (await unpaid(deal)) == Unpaid(deal.job, "working")
        leases.clear()
        deal.follow()
        await deal.outcome()
        assert deal.saved == [deal.weights()] and world.gains("worker") == (PAY,)


async def test_the_cooldown_covers_the_buyers_home_for_a_day_unless_the_owner_allows_it(autojump_clock):
    async with open_deals() as world:
        await start_refused(world, has_faucet=False)
        await restart_worker(world)
        node = world["worker"].node
        buyer = world["buyer"].me
        assert DAY_S - 60 < node.quoter.cooldown_s(buyer) == node.quoter.cooldown_s(SECOND_BUYER_KEY) < DAY_S
        assert not node.quoter.cooldown_s(world["juror0"].me)
        assert not BuyerCooldown(node.party, [buyer]).remaining_s(buyer)
        world.kill(*world.machines)
        await world.restart("worker", after_s=DAY_S)
        assert not world["worker"].node.quoter.cooldown_s(buyer)


async def test_a_claim_is_not_repeated_after_one_refusal_even_if_that_juror_has_left(autojump_clock):
    async with open_deals() as world:
        world["juror0"].compute.says = fixed_verdict(ClaimStatus.INVALID)
        deal = await world.start(judging_slots=500)
        await deal.until(is_seated)
        world.kill("juror1")
        await trio.sleep(60)
        world.kill("juror0")
        await restart_worker(world)
        for name in ("juror3", "juror4"):
            await world.add(name)
        contract = await deal.closed()
        assert (contract.claims, contract.paid_units) == (1, 0)


async def test_an_order_on_which_all_jurors_fail_costs_one_deposit(autojump_clock):
    async with open_deals() as world:
        set_verdicts(world, ClaimStatus.UNAVAILABLE)
        await (await world.start(judging_slots=500)).closed()
        assert world.gains("worker") == (-deposit_of(PRICE),)
        assert world["worker"].node.quoter.cooldown_s(world["buyer"].me)


@pytest.mark.parametrize("is_private", [False, True])
async def test_jurors_that_never_return_are_replaced_and_the_steps_stay(autojump_clock, is_private):
    async with open_deals(0) as world:
        program = world.chain.program
        program.config = replace(program.config, waits=replace(program.config.waits, check_in=300))
        await world.add("juror0")
        if is_private:
            await make_private(world)
        deal = await world.start(min_jury=1, judging_slots=500, follow=False)
        claims = set()
        for number in range(limits.CLAIM_REPEATS_MAX + 1):
            contract = await deal.until(
                lambda contract, number=number: is_seated(contract) and contract.claims > number
            )
            claims.add((contract.claim.seed, contract.claim.digest, contract.claim.units))
            world.kill(f"juror{number}")
            await world.add(f"juror{number + 1}")
        contract = await deal.closed()
        assert len(claims) == 1 and (contract.claims, contract.paid_units) == ((3, 30) if is_private else (2, 0))
        assert not world["worker"].node.quoter.cooldown_s(world["buyer"].me)
