"""Claims just beyond the bf16 tolerance: not paid, not slashed, and of no use to whoever aims at that."""

from __future__ import annotations

import pytest
import trio
from msgspec.structs import replace

from cyxnode.executor.inprocess.simulated import always
from cyxnode.protocol.contract.accounts import State
from cyxnode.protocol.contract.instructions import Object, Redraw
from cyxnode.protocol.contract.statements import Kind
from cyxnode.protocol.errors import CyxError
from cyxnode.protocol.messages.deal import ShowRequest
from cyxnode.protocol.order import decode_order, encode_order
from cyxnode.protocol.ports.compute import Finding, Order
from cyxnode.protocol.units import base58
from cyxnode.scheduler.chronicle.facts import CONDEMNED, INCONCLUSIVE, Paid
from cyxnode.scheduler.deal.showing import look
from cyxnode.scheduler.purchase.result import Delivered, GoOn
from cyxnode.scheduler.wire.protocols import SHOW, SHOW_AGAIN
from deal_world import FEE, PRICE, gains, open_deals, sample_order

PAID, HOUR = PRICE * 9 // 10, 3_600
JURORS = [f"juror{number}" for number in range(7)]
SAYS = {"R": always(Kind.RIGHT), "I": always(Kind.INCONCLUSIVE, 3), "F": always(Kind.FALSE, 3), "-": always(None)}


def start(world):
    """A contract for a bf16 order, and its worker."""
    plain = sample_order(20, 1)
    order = Order(encode_order(replace(decode_order(plain.encoded), mixed_precision="bf16")), plain.blobs)
    contract, _ = world.start("buyer", "worker", order=order)
    world.begin("worker", contract, order)
    return contract, order


def vote(world, votes):
    for name, said in zip(JURORS, votes, strict=True):
        world.actors[name].compute.says = SAYS[said]


async def until(world, job, reached):
    while not reached(world.chain.program.contracts[job]):
        await world.chain.changed.wait()
    return world.chain.program.contracts[job]


async def obtained(world, job):
    """Whether the buyer can get the result or the last state from anybody."""
    buyer, claim = world.actors["buyer"], world.actors["worker"].cases.of(job).claim
    asked = ShowRequest(job=job, leaf=claim.units, parts=("w",))
    for name in ("worker", *JURORS):
        protocol = SHOW if name == "worker" else SHOW_AGAIN
        if await look(buyer.office.party.wire, buyer.office.data.store, world.id(name), protocol, asked, claim, 10**6):
            return True
    try:
        sources = [world.id(name) for name in ("worker", *JURORS)]
        return bool(await buyer.office.data.fetch(claim.result, sources, job=job, most_bytes=10**6))
    except CyxError:
        return False


@pytest.mark.parametrize("votes", ["IIIIIII", "RRIIIII", "RRIFFFF", "IIIFFFF", "RRI----", "RIIFF--"])
async def test_a_jury_that_neither_carries_nor_condemns_costs_no_stake(autojump_clock, votes):
    async with open_deals(7) as world:
        vote(world, votes)
        contract, order = start(world)
        world.follow("buyer", contract, order)
        await world.ended(contract.job, within_s=HOUR if "-" in votes else 120)
        assert gains(world, "buyer", "worker") == (-3 * FEE, 0)
        assert sorted(gains(world, *JURORS)) == [0] * 4 + [FEE] * 3
        assert world.heard("buyer", Paid) == world.heard("worker", Paid) == [Paid(INCONCLUSIVE, 3 * FEE)]
        assert world.actors["worker"].office.party.counts["jobs_ended/inconclusive"] == 1
        assert not any(isinstance(one, Redraw) for _, one in world.chain.sent)
        outcome = world.outcomes[contract.job]
        assert isinstance(outcome, GoOn) and outcome.inconclusive and 'precision="float32"' in outcome.cause
        assert not world.actors["buyer"].saved and not await obtained(world, contract.job)


@pytest.mark.parametrize("votes", ["RRRRRRR", "IIIIRRR", "RRRIIIF"])
async def test_three_of_right_pay_whatever_the_others_doubt(autojump_clock, votes):
    async with open_deals(7) as world:
        vote(world, votes)
        contract, order = start(world)
        world.follow("buyer", contract, order)
        await world.ended(contract.job, within_s=60)
        assert isinstance(world.outcomes[contract.job], Delivered)
        assert gains(world, "buyer", "worker") == (-PRICE, PAID)


async def test_a_worker_waits_for_silent_jurors_who_could_still_pay_it(autojump_clock):
    async with open_deals(7) as world:
        vote(world, "RRI----")
        contract, order = start(world)
        world.follow("buyer", contract, order)
        await trio.sleep(200)
        vote(world, "RRIRRRR")
        await world.ended(contract.job, within_s=HOUR)
        assert gains(world, "worker") == (PAID,)


async def test_two_friends_do_not_save_a_false_claim(autojump_clock):
    async with open_deals(7) as world:
        vote(world, "IIFFFFF")
        contract, order = start(world)
        world.follow("buyer", contract, order)
        await world.ended(contract.job, within_s=HOUR)
        assert world.heard("buyer", Paid) == [Paid(CONDEMNED, 0)]
        assert gains(world, "worker") == (-PRICE - 5 * FEE,)


@pytest.mark.parametrize(
    ("drawn", "accused", "signed"),
    [("I", Kind.FALSE, Kind.FALSE), ("I", Kind.RIGHT, Kind.INCONCLUSIVE), ("R", Kind.INCONCLUSIVE, Kind.RIGHT)],
)
async def test_an_accused_unit_counts_only_when_it_is_false(autojump_clock, drawn, accused, signed):
    """A grey step hides no false one, and a juror in league with the buyer cannot point the others to a grey one."""

    async def honest(contract):
        await trio.sleep(5)
        if contract.state is State.OBJECTED:  # the question about an accused unit
            return Finding(accused, 0 if accused is Kind.RIGHT else contract.step, "")
        return await SAYS[drawn](contract)

    async with open_deals(7) as world:
        contract, _ = start(world)
        for name in JURORS:
            world.actors[name].compute.says = honest
        names = {world.id(name): name for name in JURORS}
        accuser, other, *_ = (await until(world, contract.job, lambda now: now.jury)).jury
        world.actors[names[accuser]].compute.says = always(Kind.FALSE, 9)
        await trio.sleep(60)
        juror = world.actors[names[other]]
        assert juror.compute.judged == 2
        assert world.reached("worker", f"juror {base58(other)[:8]}")[0].startswith(signed.name)
        assert bool(juror.juror.doubted.nodes(juror.office.party.wire.clock.monotonic_ms())) == (accused is Kind.RIGHT)


async def test_the_result_is_withheld_until_the_claim_is_carried(autojump_clock):
    async with open_deals(7) as world:
        vote(world, "RRF----")
        contract, _ = start(world)
        await trio.sleep(200)
        assert not await obtained(world, contract.job)
        vote(world, "RRFRRRR")
        await until(world, contract.job, lambda now: now.state is State.CARRIED)
        assert await obtained(world, contract.job)


async def test_a_buyer_that_was_away_gets_a_paid_result_from_a_juror(autojump_clock):
    async with open_deals(7) as world:
        contract, order = start(world)
        world.follow("buyer", contract, order)
        await trio.sleep(1)
        world.kill("buyer")
        await world.ended(contract.job)
        world.kill("worker")
        await world.add("buyer")
        buyer, ended = world.actors["buyer"], world.chain.program.ended[contract.job]
        juror = next(actor for actor in world.actors.values() if actor.me == ended.right[0])
        result = juror.cases.of(contract.job).claim.result
        assert await buyer.office.data.fetch(result, ended.right, job=contract.job, most_bytes=10**6)


async def test_objecting_to_a_grey_step_gets_no_work_for_free(autojump_clock):
    async with open_deals(10) as world:
        contract, order = start(world)
        await until(world, contract.job, lambda now: now.state is State.CARRIED)
        for actor in world.actors.values():
            actor.compute.says = SAYS["I"]
        world.chain.now()
        world.chain.program.execute(world.id("buyer"), [Object(contract.job, 3)])
        world.follow("buyer", contract, order)
        await world.ended(contract.job, within_s=600)
        assert world.chain.program.ended[contract.job].state is State.DISMISSED
        assert gains(world, "buyer", "worker") == (-PRICE - 5 * FEE, PAID)
        assert isinstance(world.outcomes[contract.job], Delivered)
