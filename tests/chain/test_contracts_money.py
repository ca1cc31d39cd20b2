"""Each party's gain for each way that a contract can go, checked against literal amounts.

The contract has ten units for 50 CYX, instalments of four units, and a fee of 0.05 CYX, unless a test says
otherwise.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from cyxnode.ledger.contracts import layout
from cyxnode.protocol.contract import instructions as ix
from cyxnode.protocol.contract.accounts import NO_DIGEST
from support.chain.contract_world import CLAIM_DEPOSIT, CYX, World
from support.chain.program_layout import offset_of


def gains(world: World) -> tuple[int, int, int, int, int]:
    """Return the gains of the buyer, the worker's balance, its stake, all jurors and the treasury, which sum to
    zero.
    """
    buyer = world.purse(world.buyer)
    worker = world.purse(world.worker)
    jurors = sum(world.purse(juror).balance - 1_000 * CYX for juror in world.jurors)
    assert worker.at_risk == 0 and all(world.purse(juror).stake == 300 * CYX for juror in world.jurors)
    worker_gains = worker.balance - 1_000 * CYX, worker.stake - 2_000 * CYX
    all_gains = (buyer.balance - 1_000 * CYX, *worker_gains, jurors, world.purse(world.treasury).balance)
    assert sum(all_gains) == 0
    return all_gains


@pytest.mark.parametrize(
    ("jurors", "fee", "worker", "stake", "fees", "treasury"),
    [
        (7, 50_000, 18 * CYX, 0, 200_000, 1_800_000),
        (3, 50_000, 18 * CYX, 0, 100_000, 1_900_000),
        (7, 450_000, 18 * CYX, 0, 1_800_000, 200_000),  # all of the 9 %
        (7, CYX, 15_800_000, 0, 4 * CYX, 200_000),  # the worker pays the shortfall
        (7, 6 * CYX, 0, -4_200_000, 24 * CYX, 200_000),  # even beyond its pay
    ],
)
def test_an_approved_claim_is_split_between_worker_jurors_and_treasury(
    jurors: int, fee: int, worker: int, stake: int, fees: int, treasury: int
) -> None:
    world = World(jurors)
    seated = world.seated(world.started(fee=fee))
    approval = world.approval(seated, world.jury(seated)[::-1][: jurors // 2 + 1])
    world.submit(world.worker, approval, ix.Close(seated.job))
    assert gains(world) == (-20 * CYX, worker, stake, fees, treasury)
    assert seated.claim is not None
    assert world.contract() == replace(
        seated, claim=None, closed=True, paid_units=4, spent=20 * CYX, result=seated.claim.digest, paid_slot=world.slot,
        signers=tuple(juror for juror, _ in approval.signatures),
    )  # fmt: skip
    assert (world.purse(world.worker).done, world.purse(world.worker).failed) == (20 * CYX, 0)


def test_the_instalments_add_up_to_the_price() -> None:
    world = World(3)
    contract = world.started(price=101, fee=0, units=7, instalment=3)
    assert [world.paid(contract, units).spent for units in (3, 3, 1)] == [43, 86, 101]
    assert len(world.closed(contract).signers) == 2
    assert gains(world) == (-101, 39 + 39 + 14, 0, 0, 4 + 4 + 1)


def test_each_failed_claim_loses_one_deposit_to_the_treasury() -> None:
    world = World(3)
    world.closed(world.seated(world.seated()))
    assert gains(world) == (0, 0, -2 * CLAIM_DEPOSIT, 0, 2 * CLAIM_DEPOSIT)
    assert (world.purse(world.worker).done, world.purse(world.worker).failed) == (0, 40 * CYX)


def test_the_deposit_follows_the_networks_divisor() -> None:
    world = World()
    world.patch(layout.config_address(world.program), offset_of("Config.deposit_divisor"), b"\x05")
    world.claimed()
    assert world.purse(world.worker).at_risk == 4_200_000


def test_a_claim_without_a_jury_is_paid_at_once() -> None:
    world = World()
    world.submit(world.worker, ix.Stake(-2_000 * CYX))
    contract = world.started(min_jury=0)
    claim = world.claim(contract)
    world.submit(world.worker, claim, ix.Stake(2_000 * CYX), ix.Close(contract.job))
    assert gains(world) == (-20 * CYX, 18 * CYX, 0, 0, 2 * CYX)
    assert (world.contract().result, world.contract().signers) == (claim.digest, ())
    assert world.contract().paid_slot == world.slot


def test_a_conversation_is_paid_by_signatures_and_without_fees() -> None:
    world = World()
    contract = world.started(instalment=0, fee=CYX)
    for units in 1, 6:
        world.submit(world.worker, world.acceptance(contract, units))
    closed = world.closed(contract)
    assert gains(world) == (-30 * CYX, 27 * CYX, 0, 0, 3 * CYX)
    assert (closed.result, closed.paid_slot) == (NO_DIGEST, 0)


@pytest.mark.parametrize("seated", [True, False])
def test_an_accepted_claim_pays_its_fees_to_the_treasury(seated: bool) -> None:
    """The treasury gets four fees, whatever the size of the jury."""
    worker = 15_800_000
    world = World(3)
    contract = (world.seated if seated else world.claimed)(world.started(fee=CYX))
    world.submit(world.worker, world.acceptance(contract, 4), ix.Close(contract.job))
    assert gains(world) == (-20 * CYX, worker, 0, 0, 20 * CYX - worker)


@pytest.mark.parametrize("units", [8, 9])
def test_an_acceptance_changes_the_result_only_if_it_ends_with_the_claim(units: int) -> None:
    world = World(3)
    before = world.claimed(world.paid())
    assert before.claim is not None
    world.advance()
    world.submit(world.worker, world.acceptance(before, units))
    after = world.contract()
    assert (after.paid_units, after.claim, after.paid_slot) == (units, None, world.slot)
    assert (after.result, after.signers) == (
        (before.claim.digest, ()) if units == 8 else (before.result, before.signers)
    )
