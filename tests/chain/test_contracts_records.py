"""The state that escrow accounts and juror registries keep across contracts."""

from __future__ import annotations

from dataclasses import replace

from solders.account import Account
from solders.instruction import Instruction
from solders.pubkey import Pubkey

from cyxnode.ledger.contracts import layout
from cyxnode.protocol.contract import instructions as ix
from cyxnode.protocol.pool_ids import pool_id
from cyxnode.protocol.units import Lamports, MicroCyx
from support.chain.contract_world import CYX, HOUR, POOL, PROGRAM, World, keys, refused, signs
from support.chain.program_errors import ErrorCode
from support.chain.program_layout import offset_of, with_field


def _done(world: World, number: int) -> int:
    contract = world.started(number=number)
    world.submit(world.worker, world.acceptance(contract), ix.Close(contract.job))
    return world.purse(world.worker).done


def test_the_track_record_grows_and_saturates() -> None:
    world = World()
    assert [_done(world, number) for number in (1, 2, 3)] == [50 * CYX, 100 * CYX, 150 * CYX]
    world.patch(layout.purse_address(PROGRAM, world.worker.node_id), offset_of("Purse.done"), b"\xff" * 8)
    assert _done(world, 4) == 2**64 - 1


def test_a_jump_of_64_job_numbers_clears_the_used_number_bitmap() -> None:
    world = World()
    for number in (1, 2, 66, 65, 64):
        world.started(number=number, price=MicroCyx(1), fee=MicroCyx(0))


def test_a_check_out_ends_a_registration_and_never_extends_it() -> None:
    world = World(2)
    before = world.roll().places
    world.submit(world.jurors[0], ix.CheckIn(POOL, 0))
    check_out_slot = world.slot
    world.advance(slots=2 * HOUR)
    for key in (*world.jurors, world.worker):
        world.submit(key, ix.CheckIn(POOL, 0))
    assert world.roll().places == (replace(before[0], until=check_out_slot), before[1])


def test_the_lock_ends_three_days_after_the_last_check_out_that_ended_a_registration() -> None:
    world = World()
    juror = world.add("juror", stake=100 * CYX)
    text = pool_id("text")
    world.submit(juror, ix.CheckIn(POOL, 1))
    world.advance(slots=HOUR)
    world.submit(juror, ix.CheckIn(text, 1), ix.CheckIn(POOL, 0))
    world.advance(slots=648_001)
    assert world.purse(juror).free_stake == 0
    world.submit(juror, ix.CheckIn(text, 1), ix.CheckIn(text, 0))
    world.advance(slots=648_001)
    assert world.purse(juror).free_stake == 100 * CYX


def test_the_next_free_index_appends_a_registry_entry() -> None:
    world = World(1)
    instruction = world.encode(world.worker, ix.CheckIn(POOL, 1))[0]
    data = with_field(bytes(instruction.data), "CheckInData.place", 1)
    world.send([Instruction(PROGRAM, data, instruction.accounts)], [signs(world.worker)])
    assert [place.key for place in world.roll().places] == [world.jurors[0].node_id, world.worker.node_id]


def test_exact_funds_suffice_to_stake_and_register() -> None:
    world = World()
    poor = world.add("poor", balance=300 * CYX)
    world.submit(poor, ix.Stake(300 * CYX))
    rent = world.svm.minimum_balance_for_rent_exemption(layout.ROLL_HEAD_BYTES + layout.PLACE_BYTES)
    world.svm.set_account(Pubkey(poor.node_id), Account(rent + 5_000, b"", Pubkey.default()))
    world.submit(poor, ix.CheckIn(POOL, 1))
    assert world.lamports(Pubkey(poor.node_id)) == 0


def test_exact_lamports_suffice_to_create_and_fund_an_escrow_account() -> None:
    """Exactly enough lamports create and fund an escrow account. Earlier transfers to it count towards its rent."""
    world = World()
    rent = world.svm.minimum_balance_for_rent_exemption(layout.PURSE_BYTES)
    for name, gift in (("new", 0), ("given", 900_000)):
        key = keys(name)
        wallet = Pubkey(key.node_id)
        purse = layout.purse_address(PROGRAM, key.node_id)
        if gift:
            world.svm.airdrop(purse, gift)
        world.svm.set_account(wallet, Account(rent - gift + 5_000, b"", Pubkey.default()))
        world.submit(key, ix.Deposit(MicroCyx(0), Lamports(0)))
        assert (world.lamports(wallet), world.lamports(purse)) == (0, rent)
        world.svm.set_account(wallet, Account(7 + 5_000, b"", Pubkey.default()))
        world.submit(key, ix.Deposit(MicroCyx(0), Lamports(7)))
        assert (world.lamports(wallet), world.purse(key).lamports) == (0, 7)


def test_an_out_of_order_job_number_is_used_only_once() -> None:
    world = World()
    for number in (6, 5):
        world.started(number=number, price=MicroCyx(1), fee=MicroCyx(0))
    for number in (5, 6):
        with refused(ErrorCode.NUMBER_USED):
            world.submit(world.worker, world.award(world.terms(number=number, units=5)))
