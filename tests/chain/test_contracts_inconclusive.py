"""The inconclusive verdict on the real program: what each party ends with, and who cannot bring it about."""

from __future__ import annotations

from dataclasses import replace

import pytest

from contract_world import CYX, World, refused, signs
from cyxnode.ledger.runtime.precompile import Statement, ed25519
from cyxnode.protocol.contract import instructions as ix
from cyxnode.protocol.contract.accounts import State
from cyxnode.protocol.contract.statements import Kind

PRICE, FEE = 50 * CYX, 50_000


def wealth(world):
    keys = (world.buyer, world.worker, world.treasury, *world.jurors)
    return {key.node_id: world.purse(key).balance + world.purse(key).stake for key in keys}


def changes(world, before):
    return {key: amount - before[key] for key, amount in wealth(world).items() if amount != before[key]}


@pytest.mark.parametrize(("doubting", "right"), [(3, 0), (2, 1), (1, 2)])
def test_the_buyer_pays_three_jurors_and_the_worker_keeps_its_stake(doubting, right):
    world = World(7)
    before, contract = wealth(world), world.seated()
    verdict = world.inconclusive(contract, doubting, right)
    world.submit(world.worker, verdict)
    assert world.contract().state is State.INCONCLUSIVE
    world.submit(world.buyer, ix.Finish(contract.job))
    jurors = {juror: FEE for juror, _ in (*verdict.inconclusive, *verdict.right)}
    assert changes(world, before) == {world.buyer.node_id: -3 * FEE, **jurors}
    purse = world.purse(world.worker)
    assert (purse.stake, purse.at_risk, purse.done, purse.failed) == (2_000 * CYX, 0, 0, PRICE)


def test_after_an_objection_the_worker_is_paid_and_the_bond_pays_only_the_jurors():
    """A buyer that holds the result and names its worst step does not get the work for free."""
    world = World(14)
    before, contract = wealth(world), world.objected()
    world.submit(world.worker, world.inconclusive(contract, 5))
    assert world.contract().state is State.DISMISSED
    world.submit(world.buyer, ix.Finish(contract.job))
    assert changes(world, before) == {
        world.buyer.node_id: -PRICE - 5 * FEE, world.worker.node_id: 45 * CYX,
        world.treasury.node_id: 5 * CYX - 3 * FEE, **dict.fromkeys((*contract.right, *contract.jury[2:]), FEE),
    }  # fmt: skip
    assert (world.purse(world.worker).done, world.purse(world.worker).failed) == (PRICE, 0)


def test_a_buyer_cannot_send_it_even_with_all_jurors():
    world = World(7)
    contract = world.seated()
    with refused(222):
        world.submit(world.buyer, world.inconclusive(contract, 3))
    with refused(265):
        world.submit(world.buyer, world.verdict(contract, Kind.INCONCLUSIVE))


@pytest.mark.parametrize(("doubting", "right"), [(0, 0), (2, 0), (1, 1), (2, 2)])
def test_the_first_draw_takes_exactly_three_signatures(doubting, right):
    world = World(7)
    with refused(268):
        world.submit(world.worker, world.inconclusive(world.seated(), doubting, right))


def test_a_later_draw_takes_five():
    """Else a cheating worker would redraw until it finds three friends."""
    world = World(7)
    job = world.seated().job
    world.advance(slots=4_500)
    world.submit(world.worker, ix.Redraw(job))
    world.advance()
    world.submit(world.worker, ix.Seat(job))
    with refused(268):
        world.submit(world.worker, world.inconclusive(world.contract(), 3))
    world.submit(world.worker, world.inconclusive(world.contract(), 1, 4))
    assert len(world.contract().decided) == 5


def test_signatures_of_right_alone_do_not_count():
    """A worker cannot withdraw a false claim that careless jurors have signed."""
    world = World(7)
    with refused(264):
        world.submit(world.worker, world.inconclusive(world.seated(), 0, 3))


def test_a_juror_counts_once_whatever_it_has_signed():
    world = World(7)
    contract = world.seated()
    again = world.verdict(contract, Kind.RIGHT, [world.by_id[contract.jury[-1]]]).signatures
    with refused(267):
        world.submit(world.worker, replace(world.inconclusive(contract, 2), right=again))


def test_a_signature_of_false_does_not_count():
    world = World(7)
    contract = world.seated()
    _, verdict = world.encode(world.worker, world.inconclusive(contract, 2, 1))
    mixed = [
        (Kind.INCONCLUSIVE, contract.jury[0]),
        (Kind.INCONCLUSIVE, contract.jury[1]),
        (Kind.FALSE, contract.jury[2]),
    ]
    said = [(juror, world.message(contract, kind)) for kind, juror in mixed]
    signed = ed25519([Statement(juror, world.by_id[juror].sign(message), message) for juror, message in said])
    with refused(264):
        world.send([signed, verdict], [signs(world.worker)])


@pytest.mark.parametrize("kind", [Kind.RIGHT, Kind.FALSE])
def test_it_does_not_replace_a_verdict(kind):
    world = World(7)
    contract = world.seated()
    world.submit(world.buyer, world.verdict(contract, kind))
    with refused(221):
        world.submit(world.worker, world.inconclusive(contract, 3))
