"""Votes on the real program: what counts as evidence, what a lapse costs, eviction, and withdrawing a claim."""

from __future__ import annotations

import pytest
from solders.instruction import AccountMeta, Instruction

from contract_world import CYX, HOUR, MEMORY_MB, POOL, PROGRAM, World, refused, signs
from cyxnode.ledger.contracts import layout
from cyxnode.ledger.contracts.instructions import Encoder
from cyxnode.protocol.contract import draw
from cyxnode.protocol.contract import instructions as ix
from cyxnode.protocol.contract.accounts import State, Vote
from cyxnode.protocol.contract.money import due, slashing
from cyxnode.protocol.contract.statements import Kind, pool_id

PRICE, FEE, REDRAW = 50 * CYX, 50_000, HOUR // 2


def wealth(world):
    keys = (world.buyer, world.worker, world.treasury, *world.jurors)
    return {key.node_id: world.purse(key).balance + world.purse(key).stake for key in keys}


def changes(world, before):
    return {key: amount - before[key] for key, amount in wealth(world).items() if amount != before[key]}


def cast(world, *votes):
    """In the order of the jury; NONE casts nothing."""
    contract = world.contract()
    for juror, vote in zip(contract.jury, votes, strict=False):
        if vote:
            world.submit(world.by_id[juror], ix.CastVote(contract.job, vote))
    return world.contract()


def reach(world, slot):
    world.advance(slots=slot - world.slot)


def place_of(world, juror):
    return next(at for at, place in enumerate(world.roll().places) if place.key == juror)


def right(world, count):
    contract = world.contract()
    return world.verdict(contract, Kind.RIGHT, [world.by_id[juror] for juror in contract.jury[:count]])


def redrawn(world):
    job = world.contract().job
    world.submit(world.worker, ix.Redraw(job))
    world.advance()
    world.submit(world.worker, ix.Seat(job))
    return world.contract()


@pytest.mark.parametrize(
    "votes",
    [(), [Vote.WAITING] * 7, [*[Vote.INVALID] * 4, *[Vote.PRESENT] * 3], [*[Vote.WITHHELD] * 4, Vote.WAITING]],
    ids=["nobody votes", "all still wait", "four to three", "four call it withheld"],
)
def test_a_claim_that_lapses_without_evidence_moves_no_money(votes):
    world = World(7)
    before, claimed = wealth(world), world.seated()
    reach(world, claimed.noted_slot + REDRAW)
    redrawn(world)
    reach(world, claimed.since + 15 * HOUR - 1)
    assert due(cast(world, *votes), world.config.waits) == world.slot + 1
    with refused(227):
        world.submit(world.buyer, ix.Finish(claimed.job))
    world.advance()
    world.submit(world.buyer, ix.Finish(claimed.job))
    assert changes(world, before) == {} and world.purse(world.worker).at_risk == 0


@pytest.mark.parametrize(
    ("jurors", "votes", "state"),
    [
        (7, [Vote.NONE, Vote.WAITING, *[Vote.INVALID] * 5], State.FALSE),
        (7, [Vote.PRESENT, *[Vote.WITHHELD] * 5], State.WITHHELD),
        (7, [*[Vote.INVALID] * 4, Vote.JUDGING, Vote.NONE, Vote.WITHHELD], State.WITHHELD),
        (3, [Vote.WITHHELD] * 3, State.WITHHELD),
    ],
)
def test_enough_votes_against_a_claim_slash_its_worker_and_pay_the_voters(jurors, votes, state):
    world = World(jurors)
    before, contract = wealth(world), world.seated()
    reach(world, contract.since + 12 * HOUR)
    assert cast(world, *votes).state is state
    with refused(221):
        cast(world, Vote.PRESENT)
    with refused(221):
        world.submit(world.worker, ix.WithdrawClaim(contract.job))
    expected = slashing(world.contract(), world.treasury.node_id)
    world.submit(world.jurors[0], ix.Finish(contract.job))
    assert changes(world, before) == expected
    paid = {juror: FEE for juror, vote in zip(contract.jury, votes, strict=False) if vote >= Vote.WITHHELD}
    lost = PRICE + 5 * FEE
    assert changes(world, before) == {
        world.worker.node_id: -lost, world.treasury.node_id: lost - len(paid) * FEE, **paid,
    }  # fmt: skip
    assert world.purse(world.worker).stake == 2_000 * CYX - lost


def test_nothing_is_withheld_for_twelve_hours():
    world = World(7)
    reach(world, world.seated().since + 12 * HOUR - 1)
    with refused(281):
        cast(world, Vote.WITHHELD)
    assert not cast(world, Vote.JUDGING).extended
    world.advance()
    assert not cast(world, Vote.WITHHELD).extended


def test_a_vote_replaces_the_jurors_own_and_no_other():
    world = World(7)
    world.seated()
    for _ in range(5):
        cast(world, Vote.INVALID)
    cast(world, Vote.JUDGING, *[Vote.INVALID] * 4)
    contract = cast(world, Vote.INCONCLUSIVE, *[Vote.NONE] * 5, Vote.PRESENT)
    assert contract.state is State.CLAIMED
    assert contract.votes == (Vote.INCONCLUSIVE, *[Vote.INVALID] * 4, Vote.NONE, Vote.PRESENT)


def test_a_juror_that_is_still_served_keeps_the_claim_open_for_good():
    """Else a worker would stop uploading, and finish the contract before the jurors can say so."""
    world = World(7)
    contract = world.seated()
    reach(world, contract.since + 12 * HOUR)
    cast(world, Vote.JUDGING)
    reach(world, contract.since + 96 * HOUR - 1)
    assert due(cast(world, Vote.WAITING), world.config.waits) == world.slot + 1
    with refused(227):
        world.submit(world.worker, ix.Finish(contract.job))
    world.advance()
    world.submit(world.worker, ix.Finish(contract.job))


def test_an_extension_is_nobodys_vote():
    world = World(7)
    contract = world.seated()
    reach(world, contract.since + 12 * HOUR)
    cast(world, Vote.JUDGING)
    world.submit(world.worker, ix.WithdrawClaim(contract.job))
    assert world.contract().decided == contract.jury[:1]


def test_votes_do_not_delay_the_payment_of_an_approved_claim():
    world = World(7)
    contract = world.seated()
    reach(world, contract.since + 12 * HOUR)
    cast(world, Vote.JUDGING)
    world.submit(world.worker, right(world, 3))
    world.advance(slots=12 * HOUR)
    world.submit(world.worker, ix.Finish(contract.job))
    assert world.purse(world.worker).done == PRICE


def test_only_a_drawn_juror_votes_and_only_what_there_is():
    world = World(7)
    contract = world.seated()
    with refused(266):
        world.submit(world.buyer, ix.CastVote(contract.job, Vote.INVALID))
    for vote in (0, 7):
        with refused(280):
            world.submit(world.jurors[0], ix.CastVote(contract.job, vote))


@pytest.mark.parametrize("kind", ["vote", "withdraw", "evict"])
def test_every_account_is_checked(kind):
    world = World(7)
    contract = world.seated()
    world.add("elsewhere", stake=100 * CYX, pools=(pool_id("other"),))
    world.advance(slots=REDRAW)
    signer, wish, codes = {
        "vote": (world.jurors[0], ix.CastVote(contract.job, Vote.PRESENT), (104, 220, 121)),
        "withdraw": (world.worker, ix.WithdrawClaim(contract.job), (104, 220, 161)),
        "evict": (world.buyer, ix.Evict(contract.job, 0), (220, 180, 121)),
    }[kind]
    [made] = world.encode(signer, wish)

    def send(at, meta):
        accounts = [meta if place == at else one for place, one in enumerate(made.accounts)]
        world.send([Instruction(PROGRAM, bytes(made.data), accounts)], [signs(world.buyer if not at else signer)])

    for at, code in enumerate(codes):
        wrong = made.accounts[0].pubkey if code == 104 else layout.roll_address(PROGRAM, pool_id("other"))
        with refused(code):
            send(at, AccountMeta(wrong, is_signer=False, is_writable=True))
    with refused(105):
        send(1, AccountMeta(made.accounts[1].pubkey, is_signer=False, is_writable=False))
    if kind == "withdraw":
        with refused(162):
            send(2, AccountMeta(layout.purse_address(PROGRAM, world.buyer.node_id), is_signer=False, is_writable=True))
        with refused(222):
            world.submit(world.buyer, wish)


@pytest.mark.parametrize(("jurors", "enough"), [(3, 2), (4, 3), (6, 4), (7, 4)])
def test_a_bare_majority_approves_once_the_others_have_stayed_away(jurors, enough):
    world = World(jurors)
    contract = world.seated()
    if jurors > 3:
        reach(world, contract.noted_slot + REDRAW)
        contract = redrawn(world)
    reach(world, contract.noted_slot + REDRAW - 1)
    if enough < draw.quorum(contract):
        with refused(268):
            world.submit(world.worker, right(world, enough))
    world.advance()
    assert draw.majority(cast(world, Vote.PRESENT), world.config.waits, world.slot) == enough
    with refused(268):
        world.submit(world.worker, right(world, enough - 1))
    world.submit(world.worker, right(world, enough))
    assert (world.contract().state, len(world.contract().right)) == (State.CARRIED, enough)


@pytest.mark.parametrize("vote", [Vote.INCONCLUSIVE, Vote.JUDGING, Vote.WAITING, Vote.INVALID])
def test_one_honest_juror_stops_two_friends(vote):
    world = World(3)
    reach(world, world.seated().noted_slot + REDRAW)
    assert draw.majority(cast(world, Vote.NONE, Vote.NONE, vote), world.config.waits, world.slot) is None
    with refused(268):
        world.submit(world.worker, right(world, 2))


def test_a_bare_majority_neither_slashes_nor_decides_an_objection():
    world = World(7)
    contract = world.seated()
    world.advance(slots=REDRAW)
    with refused(268):
        world.submit(world.buyer, world.verdict(contract, Kind.FALSE, world.jurors[:4]))
    world = World(14)
    world.objected()
    world.advance(slots=REDRAW)
    world.submit(world.buyer, ix.Redraw(world.contract().job))
    assert world.contract().step == 3
    world = World(14)
    contract = world.carried()
    world.submit(world.buyer, ix.Object(contract.job, 1))  # a step that reads as a vote of PRESENT
    world.advance()
    world.submit(world.buyer, ix.Seat(contract.job))
    world.advance(slots=REDRAW)
    with refused(268):
        world.submit(world.worker, right(world, 4))
    with refused(221):
        world.submit(world.buyer, ix.Evict(contract.job, place_of(world, world.contract().jury[-1])))


def test_a_worker_cannot_draw_again_to_escape_its_jurors():
    world = World(14)
    contract = world.seated()
    world.advance(slots=REDRAW)
    contract = cast(world, Vote.JUDGING, Vote.WAITING, Vote.WAITING, Vote.INVALID, Vote.INVALID)
    assert not draw.can_redraw(contract, world.config.waits, world.slot)
    with refused(247):
        world.submit(world.worker, ix.Redraw(contract.job))
    assert draw.can_redraw(cast(world, Vote.INCONCLUSIVE), world.config.waits, world.slot)
    assert redrawn(world).votes == ()


@pytest.mark.parametrize("late", [0, 1])
def test_nor_so_late_that_the_next_ones_could_not_vote(late):
    world = World(7)
    contract = world.seated()
    reach(world, contract.since + 9 * HOUR + late)
    assert draw.can_redraw(contract, world.config.waits, world.slot) is not bool(late)
    if late:
        with refused(246):
            redrawn(world)
    else:
        assert redrawn(world).draw == 2


def test_anybody_redraws_a_jury_that_was_never_seated():
    world = World(7)
    job = world.claimed().job
    world.advance(slots=REDRAW)
    world.submit(world.jurors[0], ix.Redraw(job))
    assert world.contract().draw == 2


def test_a_juror_that_stays_away_loses_its_registration_and_nothing_else():
    world = World(8)
    before, contract = wealth(world), world.seated()
    contract = cast(world, Vote.WAITING, Vote.PRESENT, *[Vote.JUDGING] * 2)
    absent = sorted(place_of(world, juror) for juror in contract.jury[4:])
    reach(world, contract.noted_slot + REDRAW - 1)
    with refused(244):
        world.submit(world.worker, ix.Evict(contract.job, absent[0]))
    world.advance()
    assert list(draw.absent_places(contract, world.roll(), world.config.waits, world.slot)) == absent
    for place in {*range(10)} - {*absent}:
        with refused(282):
            world.submit(world.worker, ix.Evict(contract.job, place))
    world.submit(world.worker, *(ix.Evict(contract.job, place) for place in absent))
    back = world.by_id[world.roll().places[absent[0]].key]
    world.submit(back, ix.CheckIn(POOL, MEMORY_MB))
    for place in absent[:2]:  # one is back, and one is gone already
        with refused(282):
            world.submit(world.buyer, ix.Evict(contract.job, place))
    assert {*redrawn(world).jury} & {*contract.jury[4:]} == {back.node_id}
    assert changes(world, before) == {world.buyer.node_id: -PRICE - 5 * FEE}


def test_a_juror_that_registered_in_the_slot_of_the_claim_can_be_evicted():
    world = World(2)
    world.add("late", stake=100 * CYX, pools=(POOL,))
    contract = world.seated()
    assert world.roll().places[2].since == contract.noted_slot
    world.advance(slots=REDRAW)
    world.submit(world.worker, ix.Evict(contract.job, 2))
    assert world.roll().places[2].memory_mb == 0


def test_only_a_place_that_was_in_the_draw_is_evicted():
    world = World(7)
    job, juror = world.claimed().job, world.jurors[0]
    second = Encoder(PROGRAM, juror.node_id, world.config).encode([ix.CheckIn(POOL, MEMORY_MB)])
    world.send(second, [signs(juror)])  # in the slot of the claim, but after it
    world.advance()
    world.submit(world.worker, ix.Seat(job))
    world.advance(slots=REDRAW)
    for place in (7, 2**32 - 1):
        with refused(282):
            world.submit(world.worker, ix.Evict(job, place))


def test_a_juror_of_an_earlier_draw_is_not_absent_from_this_one():
    world = World(7)
    first = world.seated()
    world.submit(world.by_id[first.jury[-1]], ix.CheckIn(POOL, 1))
    world.advance(slots=REDRAW)
    assert len(redrawn(world).jury) == 6
    world.advance(slots=REDRAW)
    with refused(282):
        world.submit(world.worker, ix.Evict(first.job, place_of(world, first.jury[-1])))


def test_no_juror_is_evicted_for_a_claim_that_does_not_pay_it():
    world = World(7)
    contract = world.seated(fee=FEE - 1)
    world.advance(slots=REDRAW)
    assert not draw.absent_places(contract, world.roll(), world.config.waits, world.slot)
    with refused(282):
        world.submit(world.worker, ix.Evict(contract.job, 0))


@pytest.mark.parametrize("voters", [0, 2, 7])
def test_withdrawing_costs_half_the_price_from_the_balance_and_no_stake(voters):
    world = World(7)
    before, contract = wealth(world), world.seated()
    cast(world, *[Vote.PRESENT] * voters)
    penalty, balance = PRICE // 2 + 5 * FEE, world.purse(world.worker).balance
    world.submit(world.worker, ix.Stake(balance - penalty + 1))
    with refused(163):
        world.submit(world.worker, ix.WithdrawClaim(contract.job))
    world.submit(world.worker, ix.Stake(-1), ix.WithdrawClaim(contract.job))
    stake = world.purse(world.worker).stake
    world.submit(world.buyer, ix.Finish(contract.job))
    paid = dict.fromkeys(contract.jury[: min(5, voters)], FEE)
    assert changes(world, before) == {
        world.worker.node_id: -penalty, world.treasury.node_id: penalty - len(paid) * FEE, **paid,
    }  # fmt: skip
    purse = world.purse(world.worker)
    assert (purse.stake, purse.at_risk, purse.failed) == (stake, 0, PRICE)
