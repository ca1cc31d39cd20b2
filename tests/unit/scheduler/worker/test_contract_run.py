"""A worker's way through a contract: instalments, claims, and what ends it early. Virtual time."""

import pytest
import trio

from contract_model.chain import SLOT_S
from cyxnode.executor.inprocess.hash_chain import Misbehavior, broken_data
from cyxnode.executor.inprocess.simulated import SimulatedCompute, SimulatedWork, fixed_verdict
from cyxnode.protocol.contract.instructions import Claim, Seat
from cyxnode.protocol.errors import ChainUnreachable, LocalError, TransactionUnknown
from cyxnode.protocol.ports.compute import ClaimStatus
from cyxnode.scheduler.buyer.leaving import Leaving, Why
from cyxnode.scheduler.worker.training.drawn_states import PREFIX
from support.market.deal_world import FEE, PAY, PRICE, Delivered, deposit_of, is_seated, open_deals, sample_order


@pytest.mark.slow
@pytest.mark.parametrize(("instalments", "jurors", "signers"), [(1, 3, 2), (3, 9, 4)])
async def test_a_contract_is_paid_and_only_a_majority_computes(autojump_clock, instalments, jurors, signers):
    async with open_deals(jurors) as world:
        deal = await world.start(instalments=instalments)
        outcome = await deal.outcome(within_s=45)
        assert isinstance(outcome, Delivered) and deal.saved == [deal.weights()]
        assert [len(claim.approvals) for claim in outcome.work.claims] == [signers] * instalments
        assert world.gains("buyer", "worker") == (-PRICE, PAY)
        assert sum(world.gains(*world.jurors)) == instalments * signers * FEE
        assert sum(world[name].compute.judged for name in world.jurors) == instalments * signers
        await trio.sleep(5)
        worker = world["worker"]
        assert not worker.compute.sessions and not worker.compute.checkpoints and not worker.node.duties()
        assert len(worker.store._blobs) == 2 + (instalments > 1), "the data, the result and its history"
        assert not list(worker.journal.items(PREFIX)) and len(worker.node.records.of(deal.job).claims) == 1


async def test_the_worker_trains_on_while_a_claim_is_judged(autojump_clock):
    async with open_deals(juror=lambda: SimulatedCompute(judge_s=100)) as world:
        deal = await world.start(instalments=3)
        worker = world["worker"]
        await deal.until(is_seated)
        await trio.sleep(90)
        assert not deal.contract.paid_units
        assert [detail.split()[0] for detail in worker.reached("worked")] == ["10", "20"], "one instalment ahead"
        await deal.outcome()
        assert deal.saved == [deal.weights()] and world.gains("worker") == (PAY,)


async def test_a_lost_confirmation_replaces_no_claim(autojump_clock):
    """The RPC server also shows each transaction five seconds late."""

    def remember(instructions):
        stale.append((deal.contract, trio.current_time() + 5))

    def lose(instructions):
        lagging_view[:] = stale[-1]
        raise TransactionUnknown("signature", "no confirmation")

    async def lagging(job):
        await trio.lowlevel.checkpoint()
        return lagging_view[0] if trio.current_time() < lagging_view[1] else deal.contract

    async with open_deals() as world:
        ledger = world["worker"].ledger
        stale = []
        lagging_view = [None, 0]
        ledger.before = remember
        ledger.after = lose
        ledger.contract = lagging
        deal = await world.start(instalments=3)
        await deal.outcome()
        assert deal.contract.claims == 3 and world.gains("worker") == (PAY,)


async def test_a_transaction_that_is_dropped_is_sent_again(autojump_clock):
    def drop_the_first(instructions):
        if instructions not in dropped:
            dropped.append(instructions)
            raise ChainUnreachable("the RPC server is away")

    async with open_deals() as world:
        dropped = []
        world["worker"].ledger.before = drop_the_first
        deal = await world.start()
        await deal.outcome()
        assert len(dropped) == 3 and world.gains("worker") == (PAY,)


async def test_a_claim_that_lands_late_is_not_replaced_by_its_repetition(autojump_clock):
    async with open_deals() as world:
        ledger = world["worker"].ledger
        delayed = []

        def delay_the_first(instructions):
            if not delayed:
                delayed.append(instructions)
                raise TransactionUnknown("signature", "no confirmation")
            if instructions == delayed[0]:
                world.chain.program.execute(ledger.signer, instructions)

        ledger.before = delay_the_first
        deal = await world.start()
        await deal.outcome()
        assert not world.sent(Claim) and deal.contract.claims == 1 and world.gains("worker") == (PAY,)


@pytest.mark.parametrize(
    "lies", [Misbehavior(false_share=1.0), Misbehavior(jumps=True), Misbehavior(other_result=True)]
)
async def test_a_refused_claim_is_not_repeated_and_the_contract_closes(autojump_clock, lies):
    async with open_deals(worker=SimulatedCompute(lies=lies)) as world:
        deal = await world.start(instalments=3)
        outcome = await deal.outcome(within_s=120)
        assert isinstance(outcome, Leaving) and outcome.why is Why.FAILED_CLAIM
        assert outcome.cause.endswith("; juror's device: CPU, 1 thread; worker's device: CPU, 1 thread")
        assert deal.contract.claims == world["worker"].node.party.counts["claims_failed"] == 1
        assert world.gains("buyer", "worker", *world.jurors) == (0, -deposit_of(PRICE // 3), 0, 0, 0)


@pytest.mark.parametrize(("slots", "is_paid"), [(400, True), (520, False)])
async def test_a_claim_without_a_jury_after_512_slots_ends_the_contract(autojump_clock, slots, is_paid):
    async with open_deals() as world:
        deal = await world.start()
        ledger = world["worker"].ledger
        await deal.until(lambda now: now.claim)
        ledger.away = True
        await trio.sleep(slots * SLOT_S)
        ledger.away = False
        await deal.outcome()
        assert (deal.contract.claims, len(world.sent(Seat)), deal.saved) == (1, is_paid, [deal.weights()] * is_paid)
        assert world.gains("worker") == (PAY if is_paid else -deposit_of(PRICE),)


async def test_no_claim_is_made_without_a_live_majority(autojump_clock):
    async with open_deals() as world:
        deal = await world.start()
        world.kill("juror0", "juror1")
        await trio.sleep(200)
        assert not deal.contract.claims and not world["worker"].compute.sessions
        assert world["worker"].reached("waiting to claim") == ["1 of 3 capable jurors are online, and a jury needs 3"]
        await world.restart("juror0")
        await deal.outcome(within_s=60)
        assert world.gains("worker") == (PAY,)


async def test_no_claim_is_made_without_sol_and_earnings_stand_in_for_stake(autojump_clock, monkeypatch):
    async with open_deals() as world:
        purse = world.chain.program.purses[world["worker"].me]
        purse.balance = purse.balance + purse.stake
        purse.stake = 0
        with monkeypatch.context() as patch:
            patch.setattr("cyxnode.scheduler.worker.claims.readiness.CLAIM_SIGNATURES", 10**10)
            deal = await world.start()
            await trio.sleep(60)
            assert not deal.contract.claims and "too little SOL" in world["worker"].reached("waiting to claim")[0]
        await deal.outcome()
        assert world.gains("worker") == (PAY,) and purse.stake == deposit_of(PRICE)


@pytest.mark.slow
@pytest.mark.parametrize(("away_s", "claims"), [(100, 1), (400, 1), (None, 2)], ids=["in time", "late", "repeated"])
async def test_absent_jurors_are_awaited_until_another_jury_would_do_better(autojump_clock, away_s, claims):
    async with open_deals() as world:
        deal = await world.start(judging_slots=500)
        await deal.until(is_seated)
        world.kill("juror0", "juror1")
        if away_s:
            await world.restart("juror0", after_s=away_s)
        else:
            for number in range(3, 7):
                await world.add(f"juror{number}")
        await deal.outcome()
        assert deal.contract.claims == claims and world.gains("worker") == (PAY - (claims - 1) * deposit_of(PRICE),)


async def test_without_a_jury_claims_are_paid_at_once(autojump_clock):
    async with open_deals(0) as world:
        deal = await world.start(instalments=3, min_jury=0, fee=0)
        outcome = await deal.outcome(within_s=40)
        assert [(claim.number, claim.approvals) for claim in outcome.work.claims] == [(1, ()), (2, ()), (3, ())]
        assert deal.saved == [deal.weights()] and world.gains("buyer", "worker") == (-PRICE, PAY)


async def test_an_order_that_fails_is_paid_as_far_as_it_goes(autojump_clock):
    async with open_deals() as world:
        deal = await world.start(sample_order(train=broken_data(16)), instalments=3)
        outcome = await deal.outcome()
        assert isinstance(outcome, Delivered) and outcome.work.claim.fault == "order"
        assert deal.saved == [deal.weights(15)] and world.gains("buyer", "worker") == (-PRICE // 2, PAY // 2)


async def test_a_worker_that_is_paused_is_paid_for_what_it_has(autojump_clock):
    async with open_deals() as world:
        deal = await world.start(instalments=2)
        await trio.sleep(22)
        world["worker"].node.worker.hand_over("its owner is back")
        await world["worker"].node.worker.wait_until_idle()
        assert deal.contract.closed and 15 < (units := deal.contract.paid_units) < 25
        outcome = await deal.outcome()
        assert isinstance(outcome, Leaving) and (outcome.work.units, outcome.cause) == (units, "its owner is back")
        assert world.gains("worker") == (PAY * units // 30,)


async def test_steps_that_the_workers_own_recheck_disputes_are_not_claimed(autojump_clock):
    async with open_deals(worker=SimulatedCompute(lies=Misbehavior(false_share=1.0, faulty_hardware=True))) as world:
        deal = await world.start(unit_s=3)
        assert "jurors could not approve the work" in (await deal.outcome()).cause
        assert not deal.contract.claims and world.gains("worker") == (0,)


@pytest.mark.parametrize(("times", "claimed"), [(20, range(9, 90)), (3, [800])])
async def test_a_worker_stops_when_steps_cost_many_times_their_price(autojump_clock, monkeypatch, times, claimed):
    compute = SimulatedWork._compute

    async def slower_compute(self, units, done):
        self.unit_s = 0.05 * (times if done >= 8 else 1)
        return await compute(self, units, done)

    monkeypatch.setattr(SimulatedWork, "_compute", slower_compute)
    monkeypatch.setattr("cyxnode.executor.inprocess.simulated.REPORTS", 200)
    async with open_deals(worker=SimulatedCompute(unit_s=0.05)) as world:
        contract = await (await world.start(sample_order(800), unit_s=0.05, follow=False)).closed()
        assert contract.paid_units in claimed and contract.claims == 1


async def test_a_full_disk_does_not_keep_approvals_from_being_submitted(autojump_clock, monkeypatch):
    def refuse(key, value):
        raise LocalError("the disk is full")

    async with open_deals(juror=lambda: SimulatedCompute(judge_s=30)) as world:
        deal = await world.start(instalments=3)
        await deal.until(is_seated)
        await trio.sleep(20)
        monkeypatch.setattr(world["worker"].journal, "put", refuse)
        outcome = await deal.outcome()
        assert len(outcome.work.claims[0].approvals) == 2 and world.gains("worker") == (PAY // 3,)


async def test_an_audit_reports_every_juror_and_is_never_paid(autojump_clock):
    async with open_deals(5, juror0=SimulatedCompute(says=fixed_verdict(ClaimStatus.VALID))) as world:
        world["worker"].node.worker.policy.is_audit = lambda order: True
        world["worker"].compute.lies = Misbehavior(false_share=1.0)
        deal = await world.start()
        await deal.until(lambda now: now.claim)
        purchase = world["buyer"].purchases.running[deal.job]
        await deal.outcome()
        statuses = [purchase.status.opinions[world[name].me].status for name in world.jurors]
        assert statuses == ["valid", *["invalid"] * 4] and (deal.contract.claims, deal.contract.spent) == (1, 0)


async def test_a_hand_over_while_a_claim_is_judged_begins_no_instalment_and_frees_the_slot(autojump_clock):
    async with open_deals(juror=lambda: SimulatedCompute(judge_s=100)) as world:
        worker = world["worker"]
        deal = await world.start(instalments=3)
        await deal.until(lambda now: now.claim)
        worker.node.worker.hand_over("its owner is back")
        await trio.sleep(60)
        assert not worker.node.leaser.busy and not worker.compute.sessions and not deal.contract.paid_units
        assert (await deal.outcome()).work.units == 10 and len(worker.reached("worked")) == 1


async def test_a_superseded_claim_leaves_the_blobs_that_another_contract_needs(autojump_clock):
    """The same order gives the same blobs. The first contract's claim is judged only after the second one is done."""
    async with open_deals() as world:
        slow = await world.start(sample_order(), instalments=3)
        await slow.until(is_seated)
        world.network.partition([{world[name].me for name in world.jurors}])
        await (await world.start(sample_order(), instalments=3, min_jury=0, fee=0)).outcome()
        world.network.heal()
        await slow.outcome(within_s=200)
        assert slow.saved == [slow.weights()] and world.gains("worker") == (2 * PAY,)
