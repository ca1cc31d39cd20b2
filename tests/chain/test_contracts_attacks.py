"""How the first protocol was robbed, tried on this one as sequences of instructions: each ends where it began."""

from __future__ import annotations

import pytest
from solders.instruction import AccountMeta, Instruction
from solders.pubkey import Pubkey

from contract_world import CYX, MEMORY_MB, POOL, PROGRAM, World, refused, signs
from cyxnode.ledger.contracts import layout
from cyxnode.protocol.contract import instructions as ix
from cyxnode.protocol.contract.accounts import Contract, State, Vote
from cyxnode.protocol.contract.draw import jury
from cyxnode.protocol.contract.statements import Kind
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.units import Lamports, MicroCyx


def _friends(world: World, count: int) -> list[KeyPair]:
    """Keys of one owner, each with a place on the Roll."""
    return [world.add(f"friend {at}", stake=300 * CYX, pools=(POOL,)) for at in range(count)]


def test_nobody_seats_a_committee_of_its_own() -> None:
    """The sender names no jurors, and keys that come after the claim are in no draw for it."""
    world = World(9)
    contract = world.claimed()
    friends = _friends(world, 20)  # the hash of the noted slot is known by now
    world.advance()
    world.submit(friends[0], ix.Seat(contract.job))
    seated = world.contract()
    assert not {friend.node_id for friend in friends} & set(seated.jury)
    assert seated.jury == jury(world.hashes[contract.noted_slot], contract, world.roll())
    with refused(266):
        world.submit(world.worker, world.verdict(seated, Kind.RIGHT, friends[:3]))
    with refused(240):
        world.submit(friends[0], ix.Seat(contract.job))


def test_a_place_kept_in_reserve_does_not_help() -> None:
    """Who lets a check-in run out, or understates its memory, cannot come back into a draw whose hash it knows."""
    world = World(5)
    lapsed, small = world.jurors[:2]
    world.submit(lapsed, ix.CheckIn(POOL, 0))
    world.submit(small, ix.CheckIn(POOL, MEMORY_MB - 1))
    world.advance()
    contract = world.claimed()
    world.advance()
    for friend in (lapsed, small):
        world.submit(friend, ix.CheckIn(POOL, MEMORY_MB))
    world.submit(world.worker, ix.Seat(contract.job))
    assert set(world.contract().jury) == {juror.node_id for juror in world.jurors[2:]}


def test_a_worker_cannot_wait_for_better_jurors() -> None:
    """Other draws are two at most, half an hour apart, need all but two of the jurors, and the steps stay."""
    world = World(12)
    contract = world.seated()
    seeds = {contract.seed}
    for draw in (2, 3):
        with refused(244):
            world.submit(world.worker, ix.Redraw(contract.job))
        world.advance(slots=4_500)
        world.submit(world.worker, ix.Redraw(contract.job))
        world.advance()
        world.submit(world.worker, ix.Seat(contract.job))
        again = world.contract()
        assert again.draw == draw
        with refused(268):
            signers = [world.by_id[juror] for juror in again.jury[:3]]
            world.submit(world.worker, world.verdict(again, Kind.RIGHT, signers))
        seeds.add(again.seed)
    world.advance(slots=4_500)
    with refused(245):
        world.submit(world.worker, ix.Redraw(contract.job))
    assert len(seeds) == 1


def test_a_buyer_cannot_announce_late_and_choose_the_committee() -> None:
    """Nothing is drawn before the claim, by its own slot; and where nobody seats in time, nobody loses its stake."""
    world = World(9)
    contract = world.claimed()
    stake = world.purse(world.worker)
    with refused(244):
        world.submit(world.buyer, ix.Redraw(contract.job))
    world.advance(slots=513)
    with refused(242):
        world.submit(world.buyer, ix.Seat(contract.job))
    world.advance(slots=135_000)
    world.submit(world.buyer, ix.Finish(contract.job))
    after = world.purse(world.worker)
    assert (after.stake, after.at_risk) == (stake.stake, 0)


def test_one_false_accusation_stops_no_payment() -> None:
    """Of seven jurors one or two may say FALSE, or nothing: three others carry the claim."""
    world = World(9)
    contract = world.seated()
    accusers = [world.by_id[juror] for juror in contract.jury[:2]]
    with refused(268):
        world.submit(accusers[0], world.verdict(contract, Kind.FALSE, accusers))
    others = [world.by_id[juror] for juror in contract.jury[2:5]]
    world.submit(world.worker, world.verdict(contract, Kind.RIGHT, others))
    world.advance(slots=108_000)
    before = world.purse(world.worker).balance
    world.submit(world.worker, ix.Finish(contract.job))
    assert world.purse(world.worker).balance == before + 45 * CYX


def test_strangers_write_nothing_on_a_record_and_take_no_stake() -> None:
    """A contract needs the worker's own signature."""
    world = World()
    thief = world.add("thief")
    signed, start = world.encode(world.worker, world.award(world.terms(), buyer=thief))
    accounts = [AccountMeta(Pubkey(world.worker.node_id), False, True), *start.accounts[1:]]
    with refused(104):
        world.send([signed, Instruction(PROGRAM, bytes(start.data), accounts)], [signs(thief)])
    with refused(264):  # nor does the award to one bind another
        world.send(
            [signed, world.encode(world.buyer, world.award(world.terms(), buyer=thief))[-1]], [signs(world.buyer)]
        )


def _five_say(world: World, contract: Contract, kind: Kind) -> None:
    world.submit(world.buyer, world.verdict(contract, kind))


def test_hiding_a_state_does_not_make_fraud_cheaper() -> None:
    """Jurors who are shown nothing vote so, and that takes the same stake as a false claim."""
    lost = []
    for found in (True, False):
        world = World(9)
        contract = world.seated()
        before = world.purse(world.worker)
        if found:
            _five_say(world, contract, Kind.FALSE)
        else:
            world.advance(slots=108_000)
            for juror in contract.jury[:5]:
                world.submit(world.by_id[juror], ix.CastVote(contract.job, Vote.WITHHELD))
        world.submit(world.buyer, ix.Finish(contract.job))
        after = world.purse(world.worker)
        assert (after.failed, after.balance) == (50 * CYX, before.balance)
        assert world.purse(world.buyer).balance == 1_000 * CYX
        lost.append(before.stake - after.stake)
    assert lost == [50_250_000] * 2


def test_a_lazy_juror_pays_for_what_it_overlooked() -> None:
    world = World(14)
    contract = world.objected()
    before = {juror: world.purse(world.by_id[juror]) for juror in contract.right}
    _five_say(world, contract, Kind.OVERLOOKED)
    world.submit(world.buyer, ix.Finish(contract.job))
    for juror, old in before.items():
        new = world.purse(world.by_id[juror])
        assert (old.stake - new.stake, new.balance) == (200 * 50_000, old.balance)


def test_a_lazy_juror_pays_though_nobody_else_is_lazy() -> None:
    """Two more would have to sign before the claim is carried: the buyer shows the one signature that there is."""
    world = World(14)
    contract = world.seated()
    lazy = world.by_id[contract.jury[4]]
    before = world.purse(lazy)
    world.submit(world.buyer, ix.Object(contract.job, 10, world.verdict(contract, Kind.RIGHT, [lazy]).signatures))
    assert (world.contract().state, world.contract().right) == (State.OBJECTED, (lazy.node_id,))
    world.advance()
    world.submit(world.buyer, ix.Seat(contract.job))
    assert lazy.node_id not in world.contract().jury
    _five_say(world, world.contract(), Kind.OVERLOOKED)
    world.submit(world.buyer, ix.Finish(contract.job))
    assert (before.stake - world.purse(lazy).stake, world.purse(lazy).balance) == (200 * 50_000, before.balance)
    assert world.purse(world.buyer).balance == 1_000 * CYX


def test_objecting_early_costs_an_honest_juror_and_worker_nothing() -> None:
    world = World(14)
    contract = world.seated()
    honest = world.by_id[contract.jury[0]]
    before = world.purse(honest).balance, world.purse(world.worker).balance
    world.submit(world.buyer, ix.Object(contract.job, 10, world.verdict(contract, Kind.RIGHT, [honest]).signatures))
    world.advance()
    world.submit(world.buyer, ix.Seat(contract.job))
    _five_say(world, world.contract(), Kind.RIGHT)
    world.submit(world.buyer, ix.Finish(contract.job))
    assert world.purse(honest).balance == before[0] + 50_000
    assert world.purse(world.worker).balance == before[1] + 45 * CYX
    assert world.purse(world.buyer).balance == 1_000 * CYX - 50 * CYX - 10_250_000, "price and bond"


def test_nobody_is_made_to_answer_for_what_it_has_not_signed() -> None:
    world = World(14)
    contract = world.seated()
    jurors = [world.by_id[juror] for juror in contract.jury]
    false, right = (world.verdict(contract, kind, jurors).signatures for kind in (Kind.FALSE, Kind.RIGHT))
    stranger = world.verdict(contract, Kind.RIGHT, [world.worker]).signatures
    for signatures, code in ((false[:1], 2), (stranger, 266), (right[:1] * 2, 267), (right[:6], 268)):
        with refused(code):
            world.submit(world.buyer, ix.Object(contract.job, 1, signatures))
    signed, early = world.encode(world.buyer, ix.Object(contract.job, 1, right[:1]))
    with refused(268):  # before anybody has found anything
        world.send([Instruction(signed.program_id, bytes(2), []), early], [signs(world.buyer)])
    world.submit(world.worker, world.verdict(contract, Kind.RIGHT))
    with refused(221):  # it is carried already
        world.submit(world.buyer, ix.Object(contract.job, 1, right[:1]))


@pytest.mark.parametrize("end", [State.PAID, State.WORKING, State.GIVEN_UP])
def test_nobody_keeps_the_rent(end: State) -> None:
    """It comes out of the buyer's purse and returns there; a worker that is paid gets what its transactions cost."""
    world = World()
    before, worker = world.purse(world.buyer).lamports, world.purse(world.worker).lamports
    contract = world.started()
    assert world.purse(world.buyer).lamports < before - 5_000_000
    if end is State.PAID:
        world.submit(world.worker, world.acceptance(contract))
    elif end is State.GIVEN_UP:
        world.submit(world.worker, ix.Claim(contract.job, 0, False, bytes(32)))
    else:
        world.advance(slots=9_000 + 1_500)
    stranger = world.add("stranger")
    world.submit(stranger, ix.Finish(contract.job))
    tip = 60_000 if end is State.PAID else 0
    assert world.purse(world.buyer).lamports == before - tip
    assert world.purse(world.worker).lamports == worker + tip


def test_an_award_counts_once_for_ever() -> None:
    """Two workers hold awards with one number; the first starts. Nor does the number count again after the end."""
    world = World(2)
    terms = world.terms()
    first, second = world.award(terms), world.award(terms, world.jurors[0])
    world.submit(world.worker, first)
    with refused(202):
        world.submit(world.jurors[0], second)
    contract = world.contract()
    world.submit(world.worker, world.acceptance(contract), ix.Finish(contract.job))
    for worker, award in ((world.worker, first), (world.jurors[0], second)):
        with refused(202):
            world.submit(worker, award)


def test_everything_sent_again_changes_nothing() -> None:
    """Late, twice or after the end: each instruction finds another state, or no account."""
    world = World(14)
    contract = world.seated()
    right = world.verdict(contract, Kind.RIGHT)
    world.submit(world.worker, right)
    with refused(221):
        world.submit(world.worker, right)
    world.submit(world.buyer, ix.Object(contract.job, 10))
    with refused(221):
        world.submit(world.buyer, ix.Object(contract.job, 10))
    world.advance()
    world.submit(world.buyer, ix.Seat(contract.job))
    with refused(2):  # the same signatures, over what they would have to mean now
        world.submit(world.worker, right)
    again = world.contract()
    _five_say(world, again, Kind.RIGHT)
    ending = world.encode(world.buyer, ix.Finish(contract.job))
    vault = world.vault()
    world.send(ending, [signs(world.buyer)])
    with refused(220):
        world.send(ending, [signs(world.buyer)])
    assert world.vault() == vault


def test_money_that_is_bound_does_not_leave() -> None:
    """Neither what a worker has at risk, nor what a place binds, nor what a buyer has laid down."""
    world = World(1)
    juror = world.jurors[0]
    with refused(165):
        world.submit(juror, ix.Stake(-200 * CYX - 1))
    world.submit(juror, ix.CheckIn(POOL, 0))  # offline, but bound for three days
    with refused(165):
        world.submit(juror, ix.Stake(-200 * CYX - 1))
    world.advance(slots=648_001)
    world.submit(juror, ix.Stake(-300 * CYX))
    world.started()
    with refused(163):
        world.submit(world.buyer, ix.Withdraw(MicroCyx(950 * CYX), Lamports(0)))
    world.submit(world.buyer, ix.Withdraw(MicroCyx(949_750_000), Lamports(0)))


def test_a_roll_grows_to_its_last_place_and_all_of_it_is_drawn_from() -> None:
    """Each place is as good as any other, and a long Roll costs no more than a short one."""
    world = World(1)
    address, (place,) = layout.roll_address(PROGRAM, POOL), world.roll().places
    data = world.data(address)
    assert data is not None
    strangers = b"".join(at.to_bytes(32, "big") + data[72:96] for at in range(1, 4_095))
    world.set_data(address, data[:4] + (4_095).to_bytes(4, "little") + data[8:] + strangers)
    result = world.submit(world.worker, ix.CheckIn(POOL, 1))
    assert (len(world.roll().places), world.roll().places[0]) == (4_096, place)
    world.advance()
    contract = world.seated()
    assert len(contract.jury) == 7
    assert contract.jury == jury(contract.seed, contract, world.roll())
    assert result.compute_units_consumed() < 10_000
