"""Boundary cases: the last allowed value next to each refusal in `test_contracts_refusals.py`."""

from __future__ import annotations

from dataclasses import replace

import pytest
from solders.account import Account
from solders.instruction import AccountMeta, Instruction
from solders.pubkey import Pubkey
from solders.rent import Rent

from cyxnode.ledger.contracts import layout
from cyxnode.ledger.contracts.instructions import initialise
from cyxnode.ledger.runtime.addresses import LOADER_PROGRAM, program_data_address
from cyxnode.protocol.contract import instructions as ix
from cyxnode.protocol.contract.accounts import Waits
from cyxnode.protocol.pool_ids import pool_id
from cyxnode.protocol.units import Lamports, MicroCyx
from support.chain.contract_world import (
    CLAIM_DEPOSIT,
    CYX,
    HOUR,
    MEMORY_MB,
    POOL,
    PROGRAM,
    PROGRAM_0_4_0,
    SOL,
    World,
    refused,
    signs,
)
from support.chain.program_errors import ErrorCode
from support.chain.program_layout import FIELDS, offset_of, with_field, with_key

AMOUNT_MAX = 2**63 // 10_000
MINT_IS_INITIALISED_AT = 45  # The offset of that flag in an SPL Token mint.


def _founding(world: World, at: int, account: Pubkey, **changes: object) -> Instruction:
    instruction = initialise(PROGRAM, world.admin.pubkey(), replace(world.config, **changes))  # type: ignore[arg-type]
    accounts = list(instruction.accounts)
    accounts[at] = AccountMeta(account, accounts[at].is_signer, accounts[at].is_writable)
    return Instruction(PROGRAM, bytes(instruction.data), accounts)


def test_initialisation_checks_every_account() -> None:
    """Initialisation refuses a wrong account in each position, and accepts settings at their limits."""
    world = World(founded=False)
    errors = [
        ErrorCode.CONFIG_ADDRESS,
        ErrorCode.VAULT_ADDRESS,
        ErrorCode.PURSE_ADDRESS,
        ErrorCode.MINT_INVALID,
        ErrorCode.TOKEN_PROGRAM,
        ErrorCode.SYSTEM_PROGRAM,
        ErrorCode.PROGRAM_DATA,
    ]
    for at, error in enumerate(errors, start=1):  # The first account is the signer.
        with refused(error):
            world.send([_founding(world, at, Pubkey.new_unique())], [world.admin])
    instruction = _founding(
        world, 0, world.admin.pubkey(), place_stake=AMOUNT_MAX, waits=Waits(1, 2, 3, 4), deposit_divisor=255
    )
    unsigned = [AccountMeta(world.admin.pubkey(), False, True), *instruction.accounts[1:]]
    with refused(ErrorCode.SIGNER_MISSING):
        world.send([Instruction(PROGRAM, bytes(instruction.data), unsigned)], [world.wallet("stranger")])
    world.send([instruction], [world.admin])
    config = world.data(layout.config_address(PROGRAM))
    expected = replace(world.config, place_stake=AMOUNT_MAX, waits=Waits(1, 2, 3, 4), deposit_divisor=255)
    assert config is not None and layout.decode_config(config) == expected


def test_the_authority_of_another_program_cannot_initialise() -> None:
    """A thief deploys a program of its own and shows that one's data."""
    world = World(founded=False)
    thief = world.wallet("thief")
    other = Pubkey.new_unique()
    data = b"\x03\0\0\0" + bytes(8) + b"\x01" + bytes(thief.pubkey())
    world.svm.set_account(program_data_address(other), Account(SOL, data, LOADER_PROGRAM))
    instruction = initialise(PROGRAM, thief.pubkey(), world.config)
    accounts = [*instruction.accounts[:-1], AccountMeta(program_data_address(other), False, False)]
    with refused(ErrorCode.PROGRAM_DATA):
        world.send([Instruction(PROGRAM, bytes(instruction.data), accounts)], [thief])


@pytest.mark.parametrize("change", ["owner", "length", "not initialised"])
def test_a_forged_mint_is_refused(change: str) -> None:
    world = World(founded=False)
    real = world.svm.get_account(world.mint)
    assert real is not None
    data = bytes(real.data)
    owner = real.owner
    forged = {
        "owner": (data, Pubkey.new_unique()), "length": (data + bytes(83), owner),
        "not initialised": (data[:MINT_IS_INITIALISED_AT] + b"\0" + data[MINT_IS_INITIALISED_AT + 1 :], owner),
    }[change]  # fmt: skip
    address = Pubkey.new_unique()
    world.svm.set_account(address, Account(SOL, *forged))
    with refused(ErrorCode.MINT_INVALID):
        world.send([_founding(world, 4, address)], [world.admin])


@pytest.mark.parametrize("change", ["owner", "length"])
def test_a_forged_token_account_is_refused(change: str) -> None:
    world = World()
    buyer = Pubkey(world.buyer.node_id)
    world.pay(buyer, CYX)
    real = world.svm.get_account(world.ata(buyer))
    assert real is not None
    owner = Pubkey.new_unique() if change == "owner" else real.owner
    data = bytes(real.data) + (b"" if change == "owner" else bytes(5))
    world.svm.set_account(world.ata(buyer), Account(real.lamports, data, owner))
    with refused(ErrorCode.TOKEN_ACCOUNT):
        world.submit(world.buyer, ix.Deposit(MicroCyx(1), Lamports(0)))


def test_the_whole_escrow_balance_can_be_withdrawn() -> None:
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


def test_accounts_are_created_with_a_two_year_rent_threshold() -> None:
    """Accounts are also created under the former rent exemption threshold of two years."""
    world = World(founded=False)
    world.svm.set_rent(Rent(3_480, 2.0, 50))
    world.send([initialise(PROGRAM, world.admin.pubkey(), world.config)], [world.admin])
    world.pay(world.admin.pubkey(), 10**9 * CYX)
    world.buyer = world.add("buyer")
    world.worker = world.add("worker", stake=500 * CYX, pools=(POOL,))
    contract = world.started()
    account = world.svm.get_account(layout.contract_address(PROGRAM, contract.job))
    assert account is not None
    assert account.lamports == world.svm.minimum_balance_for_rent_exemption(layout.CONTRACT_BYTES)


def test_a_rise_in_rent_blocks_only_the_withdrawal_of_lamports() -> None:
    world = World()
    before = world.purse(world.buyer)
    world.submit(world.buyer, ix.Withdraw(MicroCyx(0), Lamports(before.lamports)))
    world.svm.set_rent(Rent(2 * 6_960, 1.0, 50))
    with refused(ErrorCode.RENT_STAYS):
        world.submit(world.buyer, ix.Withdraw(MicroCyx(0), Lamports(1)))
    world.submit(world.buyer, ix.Withdraw(before.balance, Lamports(0)))
    assert world.tokens(Pubkey(world.buyer.node_id)) == before.balance > 0


def test_terms_at_their_limits_are_accepted() -> None:
    world = World()
    terms = world.terms(
        judging_slots=6_480_000, price=1_000 * CYX, fee=AMOUNT_MAX, instalment=10, min_jury=7, last_slot=world.slot
    )
    rent = world.svm.minimum_balance_for_rent_exemption(layout.CONTRACT_BYTES)
    world.submit(world.buyer, ix.Withdraw(MicroCyx(0), Lamports(SOL // 10 - rent)))
    world.submit(world.worker, world.award(terms))
    assert (world.purse(world.buyer).balance, world.purse(world.buyer).lamports) == (0, 0)
    assert world.contract().terms == terms
    with refused(ErrorCode.BALANCE):  # within the bound of amounts, beyond the balance
        world.submit(world.worker, world.award(world.terms(number=2, price=AMOUNT_MAX, fee=AMOUNT_MAX)))


def test_job_numbers_can_be_used_out_of_order_but_only_once() -> None:
    world = World()
    for number in (70, 7, 69, 133, 134):
        world.started(number=number, price=MicroCyx(1), fee=MicroCyx(0))
    for number in (7, 69, 70, 133, 134):
        with refused(ErrorCode.NUMBER_USED):
            world.submit(world.worker, world.award(world.terms(number=number, price=MicroCyx(1), fee=MicroCyx(0))))
    world.started(number=71, price=MicroCyx(1), fee=MicroCyx(0))


def test_a_claim_may_lock_all_free_stake_and_the_last_units() -> None:
    world = World(3)
    world.submit(world.worker, ix.Stake(-2_000 * CYX + CLAIM_DEPOSIT))
    contract = world.claimed()
    assert world.purse(world.worker).free_stake == 0
    world.submit(world.worker, world.acceptance(contract, 6))
    assert world.paid(contract).paid_units == 10


def test_the_largest_price_is_shared_out_exactly() -> None:
    world = World(3)
    units = 2**32 - 1
    world.patch(
        layout.purse_address(PROGRAM, world.buyer.node_id), offset_of("Purse.balance"), AMOUNT_MAX.to_bytes(8, "little")
    )
    contract = world.started(price=AMOUNT_MAX, units=units, instalment=units, min_jury=0)
    assert world.claimed(contract, units - 1).spent == AMOUNT_MAX * (units - 1) // units
    assert world.claimed(contract, 1).spent == AMOUNT_MAX


def test_a_registration_is_valid_from_the_next_slot_through_its_last() -> None:
    world = World(5)
    expiring, renewed, grown, *others = world.jurors
    since = world.roll().places[0].since
    world.advance(slots=since + HOUR - 1 - world.slot)
    for juror in others:
        world.submit(juror, ix.CheckIn(POOL, MEMORY_MB))
    world.advance()
    world.submit(renewed, ix.CheckIn(POOL, MEMORY_MB))
    assert world.roll().places[1].since == since, "renewed in its last slot"
    world.submit(grown, ix.CheckIn(POOL, MEMORY_MB + 1))
    first = world.seated()
    assert set(world.jury(first)) == {expiring, renewed, *others}
    assert set(world.jury(world.seated(first))) == {renewed, grown, *others}


def test_a_claim_can_be_seated_for_512_slots_and_then_only_closed() -> None:
    world = World(3)
    late = world.claimed()
    world.advance()
    in_time = world.claimed(world.started(number=2))
    world.advance(slots=512)
    world.submit(world.worker, ix.Seat(in_time.job))
    with refused(ErrorCode.SLOT_HASH_MISSING):
        world.submit(world.worker, ix.Seat(late.job))
    with refused(ErrorCode.NOT_SEATED):
        world.claimed(late)
    assert world.closed(late).unpaid_claim == late.claim.digest
    assert world.purse(world.worker).stake == 2_000 * CYX - CLAIM_DEPOSIT


def test_expired_registrations_do_not_prevent_jury_selection() -> None:
    """A registry never shrinks, and an entry costs little more than its rent."""
    world = World(5)
    address = layout.registry_address(PROGRAM, POOL)
    places = world.roll().places
    data = world.data(address)
    assert data is not None
    expired_entry = with_field(bytes(layout.PLACE_BYTES), "Place.until", 1)
    expired_entries = b"".join(with_key(expired_entry, number) for number in range(1, 4_092))
    world.set_data(address, with_field(data, "Roll.length", 4_096) + expired_entries)
    assert {juror.node_id for juror in world.jury(world.seated())} == {place.key for place in places}


def test_a_registry_entry_is_reusable_one_slot_after_its_retention_ends() -> None:
    world = World(1)
    (place,) = world.roll().places
    check_in = world.encode(world.worker, ix.CheckIn(POOL, 1))[0]
    data = with_field(bytes(check_in.data), "CheckInData.place", 0)
    world.advance(slots=place.until + 648_000 - world.slot)
    step = Instruction(PROGRAM, data, check_in.accounts)
    with refused(ErrorCode.PLACE_TAKEN):
        world.send([step], [signs(world.worker)])
    world.advance()
    world.send([step], [signs(world.worker)])
    assert [one.key for one in world.roll().places] == [world.worker.node_id]


def test_one_lock_covers_all_pools_until_three_days_after_the_last_registration() -> None:
    world = World()
    juror = world.add("juror", stake=100 * CYX)
    for number in range(12):
        world.submit(juror, ix.CheckIn(pool_id(f"pool {number}"), 1))
    world.advance(slots=HOUR + 648_000)
    with refused(ErrorCode.FREE_STAKE):
        world.submit(juror, ix.Stake(-1))
    world.advance()
    world.submit(juror, ix.Stake(-100 * CYX))


def test_extra_stake_locks_of_an_earlier_release_expire() -> None:
    """A registration adds no lock, whichever of the old ones have expired."""
    world = World()
    juror = world.add("juror", stake=200 * CYX)
    last_two_locks = world.slot.to_bytes(8, "little") * 2
    offset = FIELDS["Purse.locks"].stop - len(last_two_locks)
    world.patch(layout.purse_address(PROGRAM, juror.node_id), offset, last_two_locks)
    for free in (0, 0, 100):
        world.submit(juror, ix.CheckIn(POOL, 1))
        assert world.purse(juror).free_stake == free * CYX
        world.advance(slots=400_000)


@pytest.mark.parametrize(
    ("jurors", "min_jury", "quorum", "needed"), [(2, 1, 1, 1), (7, 3, 2, 2), (7, 3, 3, 3), (3, 1, 3, 2), (7, 1, 0, 4)]
)
def test_an_old_quorum_lowers_the_approvals_and_never_raises_them(jurors, min_jury, quorum, needed) -> None:
    world = World(jurors, program=PROGRAM_0_4_0)
    contract = world.started(min_jury=min_jury, quorum=quorum)
    world.upgrade()
    contract = world.seated(contract)
    for count in {needed - 1, needed + 1} - {0, 5}:
        with refused(ErrorCode.SIGNATURES):
            world.submit(world.worker, world.approval(contract, world.jury(contract)[:count]))
    world.submit(world.worker, world.approval(contract, world.jury(contract)[-needed:]))
    assert len(world.contract().signers) == needed


def test_a_buyer_can_close_exactly_at_each_deadline() -> None:
    """A buyer can close exactly at the deadline, which runs from the notice, a later payment or an open claim."""
    world = World(3)
    idle, paid, claimed = (world.started(number=number) for number in (1, 2, 3))
    notice_slot = world.slot
    world.submit(world.buyer, *(ix.Notice(one.job) for one in (idle, paid, claimed)))
    world.claimed(claimed)
    world.advance(slots=99)
    world.paid(paid)
    for contract, wait in (idle, 1_500), (paid, 1_600), (claimed, HOUR // 2):
        world.advance(slots=notice_slot + wait - 1 - world.slot)
        with refused(ErrorCode.CLOSE_EARLY):
            world.submit(world.buyer, ix.Close(contract.job))
        world.advance()
        world.submit(world.buyer, ix.Close(contract.job))
