"""Who is paid what when a rule stops work: real nodes and the real program, in virtual time."""

from __future__ import annotations

from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from types import SimpleNamespace

import pytest
import trio

from cyxnode.executor.inprocess.hash_chain import states
from cyxnode.extensions.serving.conversations.converse import converse
from cyxnode.node.owner.enforcer import FREEZE_MAX_S, RuleEnforcer
from cyxnode.node.owner.rules import Rule, StopReason
from cyxnode.protocol.contract.money import earned, worker_pay
from cyxnode.protocol.errors import TransientError
from cyxnode.protocol.evidence.receipt import verify_receipt
from cyxnode.protocol.inference import InferTask
from cyxnode.protocol.order import encode_order
from cyxnode.scheduler.buyer.log.phases import JobPhase
from cyxnode.simulation.world.world import STAKE
from support.market.laptop_world import MACHINE, PRICE_PER_STEP, open_laptop
from support.market.node_world import POOL, add_nodes, sample_request
from support.market.talkers_world import CONVERSATION_REQUEST, talkers

pytestmark = pytest.mark.slow
STEPS = 600  # 30 s


@dataclass
class Owner(Rule):
    """A rule whose outcome the test sets, with stop controls that record their calls."""

    stops: list = field(default_factory=list)
    braked: list = field(default_factory=list)

    def check(self, now_s):
        return self.stops

    def suspend(self, slot, suspended):
        self.braked.append("frozen" if suspended else "thawed")

    def interrupt(self, slot):
        self.braked += [] if "interrupted" in self.braked else ["interrupted"]


def closed_terminal(line):
    raise BrokenPipeError


@asynccontextmanager
async def owned_node(others=4):
    """The cheapest node, so it wins what it bids for."""
    async with open_laptop(others) as laptop:
        (node,) = await add_nodes(laptop.world, 1, replace(MACHINE, rate=MACHINE.rate // 2))
        owner = Owner()
        async with RuleEnforcer(node, owner, [owner], closed_terminal).running():
            await trio.sleep(5)
            yield laptop, node, owner


async def is_juror(node):
    ledger = node.party.ledger
    roll = await ledger.roll(POOL)
    slot = await ledger.slot()
    return any(place.key == node.party.me and place.until > slot for place in roll.places)


async def assert_whole(laptop, steps=STEPS):
    result = await laptop.result()
    assert result.phase is JobPhase.SETTLED and verify_receipt(result.receipt)
    assert result.result == 8 * states(encode_order(sample_request(steps).order), steps)[-1]
    assert result.receipt.get("total", result.receipt)["units"] == {"paid": steps, "all": steps}
    await laptop.settled()


@pytest.mark.parametrize("others", [3, 4])
async def test_a_paused_worker_is_paid_for_its_steps_and_the_job_goes_on_elsewhere(autojump_clock, others):
    async with owned_node(others) as (laptop, node, owner):
        laptop.submit(sample_request(STEPS))
        await laptop.reaches("started")
        compute = laptop.worker().compute
        assert compute is node.compute
        await trio.sleep(15)
        owner.stops = [StopReason("its owner plays")]
        paused_s = trio.current_time()
        with trio.fail_after(2):
            await laptop.reaches("claimed")
        (first,) = await laptop.contracts()
        units = first.paid_units or first.claim.units
        await trio.sleep_until(paused_s + 2)
        assert 300 <= units <= 330 and node.offers.slot_status()[0].paused == "its owner plays"
        assert node.offers.slots_awaiting_rules() == {compute.slots[0].name}
        await laptop.reaches("started", 2)
        assert trio.current_time() - paused_s < 20 and laptop.worker().compute is not compute
        assert await is_juror(node) == (others == 3), "it stays only where no jury could be drawn without it"
        await assert_whole(laptop)
        purse = await node.party.ledger.purse(node.party.me)
        price = earned(first.terms, units)
        fee = first.terms.fee
        assert (purse.stake, purse.at_risk, purse.failed) == (STAKE, 0, 0)
        as_juror = purse.balance - worker_pay(price, (others // 2 + 1) * fee)
        assert as_juror in (range(2 * fee) if others == 3 else [0])
        rest = (STEPS - units) * PRICE_PER_STEP
        assert price + rest <= await laptop.spent() <= price + rest + 4 * fee
        owner.stops = []
        await trio.sleep(5)
        assert await is_juror(node) and not node.offers.away


async def test_the_only_worker_gets_the_rest_of_its_job_soon_after_it_resumes(autojump_clock):
    async with owned_node(3) as (laptop, _, owner):
        for peer in laptop.world.peers[:3]:
            peer.node.offers.away = "it only verifies"
        laptop.submit(sample_request(STEPS))
        await laptop.reaches("started")
        await trio.sleep(15)
        owner.stops = [StopReason("its owner plays")]
        await trio.sleep(10)
        owner.stops = []
        resumed_s = trio.current_time()
        await laptop.reaches("started", 2)
        assert trio.current_time() - resumed_s < 90
        await assert_whole(laptop)


async def test_a_brief_stop_keeps_the_job(autojump_clock):
    async with owned_node() as (laptop, node, owner):
        laptop.submit(sample_request(STEPS))
        await laptop.reaches("started")
        owner.stops = [StopReason("too hot", "cpu0", brief=True)]
        await trio.sleep(FREEZE_MAX_S / 2)
        assert node.offers.slot_status()[0].paused == "too hot" and await is_juror(node)
        owner.stops = []
        await assert_whole(laptop)
        assert owner.braked == ["frozen", "thawed"] and len(laptop.stage_details("started")) == 1


async def test_a_brief_stop_that_lasts_hands_the_job_over(autojump_clock):
    async with owned_node() as (laptop, _, owner):
        laptop.submit(sample_request(2 * STEPS), detach=True)
        await laptop.result()
        owner.stops = [StopReason("too hot", "cpu0", brief=True)]
        await trio.sleep(FREEZE_MAX_S + 3)
        (contract,) = await laptop.contracts()
        assert 0 < contract.claim.units < 2 * STEPS and owner.braked == ["frozen", "interrupted", "thawed"]


async def test_a_frozen_job_that_its_buyer_cancels_is_thawed_for_its_claim(autojump_clock):
    async with owned_node() as (laptop, _, owner):
        laptop.submit(sample_request(STEPS))
        await laptop.reaches("started")
        await trio.sleep(5)
        owner.stops = [StopReason("too hot", "cpu0", brief=True)]
        await trio.sleep(1)
        (work,) = laptop.worker().node.worker.runs.values()
        work.runner.handle.session.unit_s = 60.0  # as if frozen in its step
        await trio.sleep(5)
        await laptop.run.cancel()
        await trio.sleep(2)
        assert owner.braked == ["frozen", "interrupted", "thawed"]


async def test_an_award_that_is_being_tried_goes_to_the_next_bidder_without_blame(autojump_clock):
    async with owned_node() as (laptop, node, owner):
        node.compute.unit_s = 3.0  # of the trial, too
        laptop.submit(sample_request(STEPS))
        await laptop.reaches("awarded")
        await trio.sleep(0.5)
        assert node.compute.sessions == 1
        owner.stops = [StopReason("its owner plays")]
        await trio.sleep(1)
        assert not node.compute.sessions and not node.leaser.busy and not node.quoter.ignored["train"].nodes(0)
        await assert_whole(laptop)


@pytest.mark.parametrize(("left_s", "bids"), [(80, False), (100, True)])
async def test_no_bid_for_work_that_would_outlast_the_hours(autojump_clock, left_s, bids):
    async with owned_node() as (laptop, node, _):
        node.quoter.seconds_left = lambda: left_s
        laptop.submit(sample_request(STEPS))
        await laptop.reaches("started")
        (bid_entry,) = node.bidder.bid_log.latest.values()
        assert (laptop.worker().node is node, "working hours end" in bid_entry.hint) == (bids, not bids)


async def test_a_response_that_is_being_written_is_given_up_for_free_and_earlier_ones_are_paid(autojump_clock):
    async with talkers() as here, converse(here.service, CONVERSATION_REQUEST) as conversation:
        node = next(node for node in here.nodes.values() if node.leaser.busy)
        paid = await conversation.ask(InferTask(prompts=("a",), num_predict=20), lambda text: None)
        with pytest.raises(TransientError):
            await conversation.ask(
                InferTask(prompts=("b",), num_predict=500), lambda _: node.pause({"cpu0": "hot"}, ())
            )
        await trio.sleep(10)
        terms = conversation.contract.terms
        whole = terms.price * paid.units // terms.units
        assert await here.gain(node) == whole - whole // 10


def test_a_job_on_two_gpus_stays_frozen_while_one_of_them_is_hot():
    owner = Owner()
    scripts = Owner()
    enforcer = RuleEnforcer(SimpleNamespace(kind_services={"script": scripts}), owner, [], print)
    enforcer._freeze({"gpu0", "gpu1"})
    enforcer._freeze({"gpu1"})
    assert owner.braked[-2:] == ["thawed", "frozen"], "both slots signal the same processes"
    assert scripts.braked == owner.braked, "a script is frozen like any job"
