"""The last thing that is allowed is allowed: beside each refusal of `test_contracts_refusals.py` its other side."""

from __future__ import annotations

from dataclasses import replace

import pytest
from solders.account import Account
from solders.instruction import AccountMeta, Instruction
from solders.pubkey import Pubkey
from solders.rent import Rent

from contract_world import CYX, HOUR, MEMORY_MB, POOL, PROGRAM, SOL, World, refused, signs
from cyxnode.ledger.contracts import layout
from cyxnode.ledger.contracts.instructions import initialise
from cyxnode.ledger.runtime.addresses import LOADER_PROGRAM, program_data_address
from cyxnode.protocol.contract import instructions as ix
from cyxnode.protocol.contract.draw import jury
from cyxnode.protocol.contract.statements import Kind, pool_id
from cyxnode.protocol.units import Lamports, MicroCyx

AMOUNT_MAX = 2**63 // 10_000


def _founding(world: World, at: int, account: Pubkey, **changes: object) -> Instruction:
    made = initialise(PROGRAM, world.admin.pubkey(), replace(world.config, **changes))  # type: ignore[arg-type]
    accounts = list(made.accounts)
    accounts[at] = AccountMeta(account, accounts[at].is_signer, accounts[at].is_writable)
    return Instruction(PROGRAM, bytes(made.data), accounts)


def test_founding_checks_every_account() -> None:
    world = World(founded=False)
    for at, error in enumerate([0, 120, 128, 160, 122, 106, 107, 126]):
        if error:
            with refused(error):
                world.send([_founding(world, at, Pubkey.new_unique())], [world.admin])
    made = _founding(world, 0, world.admin.pubkey(), place_stake=AMOUNT_MAX)
    unsigned = [AccountMeta(world.admin.pubkey(), False, True), *made.accounts[1:]]
    with refused(104):
        world.send([Instruction(PROGRAM, bytes(made.data), unsigned)], [world.wallet("stranger")])
    world.send([made], [world.admin])
    config = world.data(layout.config_address(PROGRAM))
    assert config is not None and layout.decode_config(config).waits == world.config.waits


def test_the_authority_of_another_program_founds_nothing() -> None:
    """A thief deploys a program of its own and shows that one's data."""
    world = World(founded=False)
    thief, other = world.wallet("thief"), Pubkey.new_unique()
    data = b"\x03\0\0\0" + bytes(8) + b"\x01" + bytes(thief.pubkey())
    world.svm.set_account(program_data_address(other), Account(SOL, data, LOADER_PROGRAM))
    made = initialise(PROGRAM, thief.pubkey(), world.config)
    accounts = [*made.accounts[:-1], AccountMeta(program_data_address(other), False, False)]
    with refused(126):
        world.send([Instruction(PROGRAM, bytes(made.data), accounts)], [thief])


@pytest.mark.parametrize("change", ["owner", "length", "not initialised"])
def test_what_only_looks_like_a_mint(change: str) -> None:
    world = World(founded=False)
    real = world.svm.get_account(world.mint)
    assert real is not None
    data, owner = bytes(real.data), real.owner
    forged = {
        "owner": (data, Pubkey.new_unique()), "length": (data + bytes(83), owner),
        "not initialised": (data[:45] + b"\0" + data[46:], owner),
    }[change]  # fmt: skip
    address = Pubkey.new_unique()
    world.svm.set_account(address, Account(SOL, *forged))
    with refused(122):
        world.send([_founding(world, 4, address)], [world.admin])


@pytest.mark.parametrize("change", ["owner", "length"])
def test_what_only_looks_like_a_token_account(change: str) -> None:
    world = World()
    buyer = Pubkey(world.buyer.node_id)
    world.pay(buyer, CYX)
    real = world.svm.get_account(world.ata(buyer))
    assert real is not None
    owner = Pubkey.new_unique() if change == "owner" else real.owner
    data = bytes(real.data) + (b"" if change == "owner" else bytes(5))
    world.svm.set_account(world.ata(buyer), Account(real.lamports, data, owner))
    with refused(140):
        world.submit(world.buyer, ix.Deposit(MicroCyx(1), Lamports(0)))


def test_the_last_token_and_the_last_lamport() -> None:
    world = World()
    world.pay(Pubkey(world.buyer.node_id), CYX)
    before = world.purse(world.buyer)
    world.submit(world.buyer, ix.Deposit(MicroCyx(CYX), Lamports(7)))
    after = world.purse(world.buyer)
    assert (after.balance, after.lamports) == (before.balance + CYX, before.lamports + 7)
    world.submit(world.buyer, ix.Withdraw(after.balance, after.lamports))
    assert (world.purse(world.buyer).balance, world.purse(world.buyer).lamports) == (0, 0)
    assert world.tokens(Pubkey(world.buyer.node_id)) == after.balance
    world.submit(world.buyer, ix.Stake(0), ix.Withdraw(MicroCyx(0), Lamports(0)))


def test_a_cluster_whose_rent_is_for_two_years() -> None:
    """As all were before the threshold fell to one: purses, Rolls and contracts are made there as well."""
    world = World(founded=False)
    world.svm.set_rent(Rent(3_480, 2.0, 50))
    world.send([initialise(PROGRAM, world.admin.pubkey(), world.config)], [world.admin])
    world.pay(world.admin.pubkey(), 10**9 * CYX)
    world.buyer, world.worker = world.add("buyer"), world.add("worker", stake=500 * CYX, pools=(POOL,))
    contract = world.started()
    account = world.svm.get_account(layout.contract_address(PROGRAM, contract.job))
    assert account is not None
    assert account.lamports == world.svm.minimum_balance_for_rent_exemption(layout.CONTRACT_BYTES) + 60_000


def test_a_rise_in_rent_blocks_only_the_withdrawal_of_lamports() -> None:
    world = World()
    before = world.purse(world.buyer)
    world.submit(world.buyer, ix.Withdraw(MicroCyx(0), Lamports(before.lamports)))
    world.svm.set_rent(Rent(2 * 6_960, 1.0, 50))
    with refused(164):
        world.submit(world.buyer, ix.Withdraw(MicroCyx(0), Lamports(1)))
    world.submit(world.buyer, ix.Withdraw(before.balance, Lamports(0)))
    assert world.tokens(Pubkey(world.buyer.node_id)) == before.balance > 0


def test_terms_at_their_bounds() -> None:
    world = World()
    terms = world.terms(slots=6_480_000, price=MicroCyx(1_000 * CYX), fee=MicroCyx(0), last_slot=world.slot)
    needed = world.svm.minimum_balance_for_rent_exemption(layout.CONTRACT_BYTES) + 60_000
    world.submit(world.buyer, ix.Withdraw(MicroCyx(0), Lamports(SOL // 10 - needed)))
    world.submit(world.worker, world.award(terms))
    assert (world.purse(world.buyer).balance, world.purse(world.buyer).lamports) == (0, 0)
    assert world.contract().since == world.slot + 6_480_000
    with refused(163):  # within the bound of amounts, beyond the balance
        world.submit(world.worker, world.award(world.terms(number=2, price=AMOUNT_MAX, fee=AMOUNT_MAX)))


def test_numbers_in_any_order_each_once() -> None:
    world = World()
    for number in (70, 7, 69, 133, 134):
        world.started(number=number, price=MicroCyx(1), fee=MicroCyx(0))
    for number in (7, 69, 70, 133, 134):
        with refused(202):
            world.submit(world.worker, world.award(world.terms(number=number, price=MicroCyx(1), fee=MicroCyx(0))))
    world.started(number=71, price=MicroCyx(1), fee=MicroCyx(0))


def test_a_buyer_objects_to_as_many_jurors_as_a_verdict_can_name() -> None:
    world = World(14)
    contract = world.seated()
    early = [world.by_id[juror] for juror in contract.jury[:5]]
    world.submit(world.buyer, ix.Object(contract.job, 1, world.verdict(contract, Kind.RIGHT, early).signatures))
    assert world.contract().right == tuple(juror.node_id for juror in early)


def test_a_bond_takes_the_last_of_the_balance_and_names_the_step_at_fault() -> None:
    world = World(14)
    contract = world.claimed(9, fault=True)
    world.advance()
    world.submit(world.buyer, ix.Seat(contract.job))
    world.submit(world.worker, world.verdict(world.contract(), Kind.RIGHT))
    left = world.purse(world.buyer).balance - 10_250_000
    world.submit(world.buyer, ix.Withdraw(MicroCyx(left), Lamports(0)))
    with refused(226):
        world.submit(world.buyer, ix.Object(contract.job, 11))
    world.submit(world.buyer, ix.Object(contract.job, 10))
    assert (world.purse(world.buyer).balance, world.contract().bond) == (0, 10_250_000)


def test_places_are_drawn_from_the_slot_of_their_check_in_to_their_last() -> None:
    world = World(4)
    early, late = world.jurors[0], world.jurors[1]
    world.advance(slots=216_000 - (world.slot - world.roll().places[0].since))
    for juror in world.jurors[2:]:
        world.submit(juror, ix.CheckIn(POOL, MEMORY_MB))
    assert world.roll().places[0].until == world.slot
    kept = world.roll().places[0].since
    world.submit(early, ix.CheckIn(POOL, MEMORY_MB))
    assert world.roll().places[0].since == kept, "renewed in its last slot"
    world.submit(late, ix.CheckIn(POOL, MEMORY_MB + 1))
    contract = world.claimed()
    assert world.roll().places[1].since == contract.noted_slot
    world.advance()
    world.submit(world.buyer, ix.Seat(contract.job))
    assert set(world.contract().jury) == {juror.node_id for juror in world.jurors}
    assert world.contract().jury == jury(world.contract().seed, contract, world.roll())


def test_places_of_nobody_keep_no_claim_from_its_jury() -> None:
    """A Roll never shrinks, and a place costs little more than its rent."""
    world = World(5)
    address, places = layout.roll_address(PROGRAM, POOL), world.roll().places
    data = world.data(address)
    assert data is not None
    left = b"".join(at.to_bytes(32, "big") + bytes(8) + (1).to_bytes(8, "little") + bytes(8) for at in range(1, 4_092))
    world.set_data(address, data[:4] + (4_096).to_bytes(4, "little") + data[8:] + left)
    assert set(world.seated().jury) == {place.key for place in places}


def test_a_place_is_free_in_the_slot_after_it_was_kept() -> None:
    world = World(1)
    (place,) = world.roll().places
    taken = world.encode(world.worker, ix.CheckIn(POOL, 1))[0]
    data = bytes(taken.data[:4]) + bytes(4) + bytes(taken.data[8:])
    world.advance(slots=place.until + 648_000 - world.slot)
    step = Instruction(PROGRAM, data, taken.accounts)
    with refused(182):
        world.send([step], [signs(world.worker)])
    world.advance()
    world.send([step], [signs(world.worker)])
    assert [one.key for one in world.roll().places] == [world.worker.node_id]
    for number in range(7):
        world.submit(world.worker, ix.CheckIn(pool_id(f"pool {number}"), 1))
    with refused(183):
        world.submit(world.worker, ix.CheckIn(pool_id("ninth"), 1))


def test_deadlines_to_the_slot() -> None:
    world = World()
    contract = world.started()
    world.advance(slots=HOUR + 1_500)
    world.submit(world.buyer, ix.Finish(contract.job))
    contract = world.claimed(number=2)
    world.advance(slots=4_500)
    world.submit(world.worker, ix.Redraw(contract.job))
