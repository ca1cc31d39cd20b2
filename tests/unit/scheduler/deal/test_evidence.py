"""Stake is slashed on evidence alone: honest workers keep theirs, and cheaters lose money with a buyer that is gone.

The chain gives an hour for what takes twelve elsewhere, and ten minutes between two draws.
"""

from __future__ import annotations

import math
from dataclasses import replace
from hashlib import sha256

import pytest
import trio

from contract_model import chain
from cyxnode.executor.inprocess.simulated import POOL, Lies, SimulatedCompute, SimulatedWork, always
from cyxnode.protocol.contract.accounts import State, Vote, Waits
from cyxnode.protocol.contract.instructions import CastVote, Claim, Redraw, Seat, Stake, WithdrawClaim
from cyxnode.protocol.contract.money import laid, withdrawal_penalty
from cyxnode.protocol.envelope import codec
from cyxnode.protocol.envelope.cid import cid_of
from cyxnode.protocol.errors import ChainRejected
from cyxnode.protocol.messages.deal import ClaimFile
from cyxnode.protocol.order import ConversationOrder, encode_order
from cyxnode.protocol.ports.compute import Order
from cyxnode.scheduler.chronicle.facts import REFUNDED, Paid
from cyxnode.scheduler.deal import showing
from cyxnode.scheduler.workshop.drawn_states import PREFIX
from deal_world import FEE, PRICE, FlakyLedger, gains, open_deals
from failing_devices import FailingCompute

PAID, HOUR = PRICE * 9 // 10, 3_600
RUBBISH = Lies(frozenset(range(1, 21)))
HIDDEN = replace(RUBBISH, hides=lambda leaf: True)


@pytest.fixture(autouse=True)
def short_waits(monkeypatch):
    monkeypatch.setattr(chain, "CONFIG", replace(chain.CONFIG, waits=Waits(verdict=9_000, redraw=1_500)))


def never_sends(monkeypatch, world, name, *kinds):
    submit = FlakyLedger.submit

    async def choosy(self, *wished):
        if self.signer == world.id(name) and any(isinstance(one, kinds) for one in wished):
            raise ChainRejected("I do not want to")
        return await submit(self, *wished)

    monkeypatch.setattr(FlakyLedger, "submit", choosy)


def detached(world, **terms):
    contract, order = world.start("buyer", "worker", **terms)
    world.begin("worker", contract, order)
    world.kill("buyer")
    return contract


async def until(world, job, reached):
    while not reached(world.chain.program.contracts[job]):
        await world.chain.changed.wait()
    return world.chain.program.contracts[job]


def sent(world, kind):
    return [one for _, one in world.chain.sent if isinstance(one, kind)]


def registered(world):
    return {place.key for place in world.chain.program.rolls[POOL] if place.memory_mb}


def stake(world):
    return world.chain.program.purses[world.id("worker")].stake // chain.CYX


# absent jurors --------------------------------------------------------------------------------------------------------


async def test_nobody_votes_on_an_ordinary_claim(autojump_clock):
    async with open_deals(7) as world:
        job, _ = await world.deal()
        await world.ended(job)
        await trio.sleep(600)
        assert gains(world, "worker") == (PAID,) and not sent(world, CastVote)


@pytest.mark.parametrize("buyer", ["online", "detached"])
async def test_one_absent_juror_of_three_costs_its_registration_and_nobody_money(autojump_clock, buyer):
    async with open_deals(3) as world:
        contract, order = world.start("buyer", "worker")
        world.begin("worker", contract, order)
        world.follow("buyer", contract, order) if buyer == "online" else world.kill("buyer")
        world.kill("juror0")
        await world.ended(contract.job, within_s=2 * HOUR)
        assert gains(world, "worker", "buyer", "juror0", "juror1") == (PAID, -PRICE, 0, FEE)
        assert registered(world) == {world.id("juror1"), world.id("juror2")}
        await world.add("juror0")
        await trio.sleep(5)
        assert len(registered(world)) == 3


async def test_a_juror_that_was_evicted_while_it_ran_registers_again(autojump_clock):
    async with open_deals(1) as world:
        await trio.sleep(5)
        roll = world.chain.program.rolls[POOL]
        roll[0] = replace(roll[0], memory_mb=0)
        await trio.sleep(605)
        assert registered(world)


@pytest.mark.parametrize("why", ["absent", "cannot judge the order"])
async def test_a_lapse_costs_no_stake_and_gives_the_buyer_nothing(autojump_clock, why):
    unable = {f"juror{number}": SimulatedCompute(says=always(None)) for number in range(3) if why != "absent"}
    async with open_deals(3, **unable) as world:
        contract, order = world.start("buyer", "worker")
        world.begin("worker", contract, order)
        world.follow("buyer", contract, order)
        for name in () if unable else ("juror0", "juror1"):
            world.kill(name)
        await world.ended(contract.job, within_s=2 * HOUR)
        assert gains(world, "worker", "buyer", "juror2") == (0, 0, 0)
        assert world.heard("buyer", Paid)[0].ending == REFUNDED and not world.actors["buyer"].saved
        assert not await world.actors["worker"].cases.admits(contract.job, world.id("buyer"))
        assert len(registered(world)) == (3 if unable else 1)


async def test_jurors_that_come_back_within_the_time_still_approve(autojump_clock):
    """Another draw would have found too few, and voided the one signature."""
    async with open_deals(3) as world:
        contract = detached(world)
        world.kill("juror0")
        world.kill("juror1")
        await trio.sleep(1_500)
        await world.add("juror0")
        await until(world, contract.job, lambda now: now.state is State.CARRIED)
        assert not sent(world, Redraw)


# cheaters, whose buyer never looks ------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("lies", "mute", "state"),
    [
        (RUBBISH, (), State.FALSE),
        (RUBBISH, (Seat,), State.FALSE),
        (HIDDEN, (WithdrawClaim,), State.WITHHELD),
        (replace(RUBBISH, hides=lambda leaf: leaf % 2), (WithdrawClaim,), State.WITHHELD),
    ],
    ids=["shows rubbish", "never has jurors drawn", "hides all", "hides some"],
)
@pytest.mark.slow
async def test_jurors_slash_a_cheater_by_themselves(autojump_clock, monkeypatch, lies, mute, state):
    async with open_deals(9, worker=SimulatedCompute(lies=lies)) as world:
        never_sends(monkeypatch, world, "worker", *mute)
        contract = detached(world)
        await world.ended(contract.job, within_s=1.25 * HOUR)
        ended = world.chain.program.ended[contract.job]
        assert (ended.state, ended.draw) == (state, 1), "it gets no other jurors, though it tries"
        assert gains(world, "worker", "buyer") == (-laid(contract.terms), 0)
        assert sorted(gains(world, *(f"juror{number}" for number in range(9)))) == [0] * 4 + [FEE] * 5
        assert len(registered(world)) == 9, "starving a juror does not evict it"
        assert len(sent(world, CastVote)) <= 3 * 7


async def test_a_cheater_that_vanishes_is_slashed_though_nobody_seated_its_jury_in_time(autojump_clock):
    async with open_deals(7) as world:
        contract, _ = world.start("buyer", "worker")
        world.kill("worker")
        world.chain_away = True
        world.chain.program.execute(world.id("worker"), [Claim(contract.job, 20, False, b"?" * 32)])
        await trio.sleep(300)
        world.chain_away = False
        await world.ended(contract.job, within_s=1.25 * HOUR)
        assert world.chain.program.ended[contract.job].draw == 2
        assert gains(world, "worker", "buyer") == (-laid(contract.terms), 0)


@pytest.mark.slow
async def test_withdrawing_rubbish_loses_money_too(autojump_clock):
    async with open_deals(7, worker=SimulatedCompute(lies=HIDDEN)) as world:
        contract = detached(world)
        await world.ended(contract.job, within_s=HOUR + 60)
        assert gains(world, "worker", "buyer") == (-withdrawal_penalty(contract.terms), 0)


async def test_a_claim_on_a_conversation_is_false(autojump_clock):
    """Its contract names the pool of training jobs, so its worker could hope to draw friends there."""
    async with open_deals(7) as world:
        talk = Order(encode_order(ConversationOrder(model=bytes(32), secret=bytes(32))), {})
        contract, _ = world.start("buyer", "worker", order=talk)
        file = codec.encode(
            ClaimFile(contract.terms.spec_hash, 20, 20, bytes(32), b"", cid_of(b"x"), 1, "", reference_entries=1)
        )
        world.actors["worker"].cases.open(contract, order=talk.encoded, file=file)
        world.chain.program.execute(world.id("worker"), [Claim(contract.job, 20, False, sha256(file).digest())])
        await world.ended(contract.job, within_s=HOUR / 2)
        assert gains(world, "worker") == (-laid(contract.terms),)


# slow uplinks ---------------------------------------------------------------------------------------------------------


def throttle(monkeypatch, seconds_per_frame):
    """A state takes 32 frames, and each stands for a megabyte."""
    send, line = showing.send_frame, trio.Lock()

    async def slowly(stream, data, within_s):
        if data:
            async with line:
                await trio.sleep(seconds_per_frame)
        await send(stream, data, within_s)

    monkeypatch.setattr(showing, "send_frame", slowly)
    monkeypatch.setattr(showing.limits, "BLOB_CHUNK_BYTES", 8)
    monkeypatch.setattr("cyxnode.scheduler.deal.states.UPLOAD_LEAST_BYTES_PER_S", 8 / 32)
    monkeypatch.setattr("deal_world.FEE", 600_000)


@pytest.mark.slow
@pytest.mark.parametrize("lies", [Lies(), Lies(other_result=True)], ids=["honest", "false"])
async def test_an_upload_that_outlasts_the_time_for_showing_is_waited_for(autojump_clock, monkeypatch, lies):
    """An honest worker is paid; a cheater only puts its slashing off."""
    throttle(monkeypatch, 7)
    async with open_deals(3, worker=SimulatedCompute(lies=lies)) as world:
        never_sends(monkeypatch, world, "worker", WithdrawClaim)
        contract = detached(world, units=1_000, slots=9_000)
        last = await until(world, contract.job, lambda now: now.state > State.CLAIMED)
        assert Vote.WITHHELD not in {one.vote for one in sent(world, CastVote)}
        assert last.extended and last.state is (State.FALSE if lies.other_result else State.CARRIED)


# dead devices ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("restarts", [False, True])
async def test_once_the_drawn_states_are_stored_a_dead_device_costs_nothing(autojump_clock, restarts):
    device, slow = FailingCompute(), {f"juror{number}": SimulatedCompute(judge_s=60) for number in range(7)}
    async with open_deals(7, worker=device, **slow) as world:
        contract = detached(world)
        await until(world, contract.job, lambda now: now.jury)
        await trio.sleep(10)
        device.fail(math.inf)
        if restarts:
            world.kill("worker")
            await trio.sleep(20)
            await world.restart("worker")
        await world.ended(contract.job, within_s=1.5 * HOUR)
        assert device.failures and gains(world, "worker") == (PAID,)
        me = world.id("worker")
        assert not list(world.journals[me].items(PREFIX))
        assert not [blob for blob in world.blobs[me].held.values() if blob.startswith(contract.job)]


@pytest.mark.parametrize("balance", ["enough", "none"])
@pytest.mark.long
async def test_before_that_its_worker_withdraws_the_claim(autojump_clock, balance):
    device = FailingCompute()
    async with open_deals(7, worker=device) as world:
        if balance == "none":
            world.chain.program.execute(world.id("worker"), [Stake(1_000 * chain.CYX)])
        contract = detached(world)
        await until(world, contract.job, lambda now: now.jury)
        device.fail(math.inf)
        await world.ended(contract.job, within_s=HOUR + 60)
        assert world.chain.program.ended[contract.job].state is State.WITHDRAWN
        assert gains(world, "worker", "buyer") == (-withdrawal_penalty(contract.terms), 0)
        assert stake(world) == (500 if balance == "enough" else 1_494) and world.reached("worker", "withdrew")


# steps that cost more than the trial ----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("times", "from_unit", "claimed"), [(20, 8, range(9, 90)), (20, 400, range(401, 480)), (3, 8, [800])]
)
async def test_a_worker_leaves_steps_that_cost_many_times_their_price(
    autojump_clock, monkeypatch, times, from_unit, claimed
):
    """800 steps were bid at 50 ms each."""
    compute = SimulatedWork._compute

    async def dearer(self, units, done):
        self.unit_s = 0.05 * (times if done >= from_unit else 1)
        return await compute(self, units, done)

    monkeypatch.setattr(SimulatedWork, "_compute", dearer)
    monkeypatch.setattr("cyxnode.executor.inprocess.simulated.REPORTS", 200)
    async with open_deals(7, worker=SimulatedCompute(unit_s=0.05)) as world:
        job, _ = await world.deal(units=800, slots=1_500 + 200)
        await world.ended(job, within_s=HOUR)
        [claim], purse = sent(world, Claim), world.chain.program.purses[world.id("worker")]
        assert claim.units in claimed
        assert gains(world, "worker") == (PAID * claim.units // 800,) and purse.failed == 0
