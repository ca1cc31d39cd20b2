"""Ways to cheat the program, as sequences of instructions. None of them gains anything."""

from __future__ import annotations

import pytest
from solders.instruction import AccountMeta, Instruction
from solders.pubkey import Pubkey

from cyxnode.ledger.client.compute_budget import set_budget
from cyxnode.ledger.contracts import layout
from cyxnode.protocol.contract import instructions as ix
from cyxnode.protocol.contract.accounts import Contract
from cyxnode.protocol.contract.statements import job_id
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.units import Lamports, MicroCyx
from support.chain.contract_world import CLAIM_DEPOSIT, CYX, MEMORY_MB, POOL, PROGRAM, World, refused, signs
from support.chain.jury_draw import jury
from support.chain.program_errors import ErrorCode
from support.chain.program_layout import with_field, with_key

DEFAULT_COMPUTE_UNITS = 200_000  # of an instruction, without a compute budget
TRANSACTION_MAX_BYTES = 1_232


def _drawn(world: World, contract: Contract) -> list[KeyPair]:
    """The jury that everybody can compute."""
    assert contract.claim is not None
    return [world.by_id[juror] for juror in jury(world.hashes[contract.claim.slot], contract, world.roll())]


def _friends(world: World, count: int) -> list[KeyPair]:
    """Add keys of one owner, each registered as a juror."""
    return [world.add(f"friend {at}", stake=300 * CYX, pools=(POOL,)) for at in range(count)]


def test_the_sender_of_seat_cannot_choose_the_jury() -> None:
    """The sender names no jurors, and keys that register after the claim cannot be selected for it."""
    world = World(9)
    contract = world.claimed()
    friends = _friends(world, 20)
    world.advance()
    world.submit(friends[0], ix.Seat(contract.job))
    seated = world.contract()
    assert not set(friends) & set(world.jury(seated))
    assert world.jury(seated) == _drawn(world, contract)
    with refused(ErrorCode.SIGNER_STRANGER):
        world.submit(world.worker, world.approval(seated, friends[:4]))
    with refused(ErrorCode.SEATED):
        world.submit(friends[0], ix.Seat(contract.job))


def test_a_juror_cannot_become_eligible_after_the_claim() -> None:
    """A juror with a lapsed registration or too little memory cannot rejoin once it knows the slot hash."""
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
    assert set(world.jury(world.contract())) == set(world.jurors[2:])


def test_the_parties_are_never_jurors() -> None:
    world = World(3)
    for party in world.buyer, world.worker:
        world.submit(party, ix.Stake(100 * CYX), ix.CheckIn(POOL, MEMORY_MB))
    world.advance()
    assert set(world.jury(world.seated())) == set(world.jurors)


def test_a_key_gets_no_second_registration_in_a_pool() -> None:
    """Each registration would be another chance of selection, for the same locked stake."""
    world = World(8)
    for juror in world.jurors:
        (encoded,) = world.encode(juror, ix.CheckIn(POOL, MEMORY_MB))
        past_the_end = with_field(bytes(encoded.data), "CheckInData.place", 2**32 - 1)
        another = Instruction(PROGRAM, past_the_end, encoded.accounts)
        world.send([another], [signs(juror)])
    assert [place.key for place in world.roll().places] == [juror.node_id for juror in world.jurors]


def test_a_key_with_two_registrations_of_an_earlier_release_has_one_seat() -> None:
    world = World(8)
    address = layout.registry_address(PROGRAM, POOL)
    data = world.data(address)
    world.set_data(address, with_field(data, "Roll.length", 16) + data[layout.ROLL_HEAD_BYTES :])
    world.advance()
    contract = world.started()
    for _ in range(8):
        contract = world.seated(contract)
        assert world.jury(contract) == _drawn(world, contract)


def test_approvals_of_a_claim_are_void_for_its_repeat() -> None:
    """Even for the same units and digest, and with the same jury."""
    world = World(3)
    contract = world.seated()
    assert contract.claim is not None
    stale = world.encode(world.worker, world.approval(contract))
    world.submit(world.worker, ix.Claim(contract.job, 2, contract.claim.units, contract.claim.digest))
    world.advance()
    world.submit(world.worker, ix.Seat(contract.job))
    with refused(ErrorCode.MESSAGE):
        world.send(stale, [signs(world.worker)])


def test_nobody_can_start_a_contract_in_a_workers_name() -> None:
    """A contract needs the worker's own signature."""
    world = World()
    thief = world.add("thief")
    signed, start = world.encode(world.worker, world.award(world.terms(), buyer=thief))
    accounts = [AccountMeta(Pubkey(world.worker.node_id), False, True), *start.accounts[1:]]
    with refused(ErrorCode.SIGNER_MISSING):
        world.send([signed, Instruction(PROGRAM, bytes(start.data), accounts)], [signs(thief)])
    with refused(ErrorCode.MESSAGE):  # Nor can another key use the worker's award.
        world.send(
            [signed, world.encode(world.buyer, world.award(world.terms(), buyer=thief))[-1]], [signs(world.buyer)]
        )


@pytest.mark.parametrize("paid", [True, False])
def test_a_contracts_rent_returns_to_the_buyer(paid: bool) -> None:
    world = World()
    before = world.purse(world.buyer).lamports
    worker = world.purse(world.worker).lamports
    contract = world.started()
    if paid:
        world.submit(world.worker, world.acceptance(contract, 1))
    world.closed(contract)
    rent = world.svm.minimum_balance_for_rent_exemption(layout.CONTRACT_BYTES)
    assert world.purse(world.buyer).lamports == before - rent
    world.submit(world.buyer, ix.Release(contract.job))
    assert (world.purse(world.buyer).lamports, world.purse(world.worker).lamports) == (before, worker)


def test_an_award_number_can_be_used_only_once() -> None:
    """Of two workers with awards of the same number, only the first starts. The number stays used after the release."""
    world = World(2)
    terms = world.terms()
    first = world.award(terms)
    second = world.award(terms, world.jurors[0])
    world.submit(world.worker, first)
    with refused(ErrorCode.NUMBER_USED):
        world.submit(world.jurors[0], second)
    contract = world.contract()
    world.submit(world.worker, world.acceptance(contract), ix.Close(contract.job))
    world.submit(world.buyer, ix.Release(contract.job))
    for worker, award in ((world.worker, first), (world.jurors[0], second)):
        with refused(ErrorCode.NUMBER_USED):
            world.submit(worker, award)


def test_replayed_contract_instructions_are_refused() -> None:
    world = World(3)

    def twice(signer: KeyPair, move: ix.Instruction, code: int) -> None:
        encoded = world.encode(signer, move)
        world.send(encoded, [signs(signer)])
        with refused(code):
            world.send(encoded, [signs(signer)])
        world.advance()

    twice(world.worker, world.award(world.terms()), ErrorCode.NUMBER_USED)
    contract = world.contract()
    twice(world.worker, world.claim(contract), ErrorCode.CLAIM_NUMBER)
    twice(world.worker, ix.Seat(contract.job), ErrorCode.SEATED)
    twice(world.worker, world.approval(world.contract()), ErrorCode.NO_CLAIM)
    twice(world.worker, world.acceptance(contract, 5), ErrorCode.UNITS_PAID)
    twice(world.buyer, ix.Notice(contract.job), ErrorCode.NOTICE_GIVEN)
    twice(world.worker, ix.Close(contract.job), ErrorCode.CLOSED)
    twice(world.buyer, ix.Release(contract.job), ErrorCode.CONTRACT_MISSING)


def test_the_last_payment_and_the_close_fit_one_transaction() -> None:
    """The transaction has four approvals and both compute budget instructions."""
    world = World(7)
    approved_contract = world.seated()
    accepted_contract = world.seated(world.started(number=2))
    for payment in world.approval(approved_contract), world.acceptance(accepted_contract):
        encoded = world.encode(world.worker, payment, ix.Close(payment.job))
        world.send([*set_budget(10_000, 1), *encoded], [signs(world.worker)])
    assert len(world.again(approved_contract).signers) == 4 and world.again(accepted_contract).closed
    assert world.largest <= TRANSACTION_MAX_BYTES


def test_a_whole_unverified_contract_fits_one_transaction() -> None:
    world = World()
    job = job_id(world.buyer.node_id, 1)
    world.submit(world.worker, world.award(world.terms(min_jury=0)), ix.Claim(job, 1, 4, b"d" * 32), ix.Close(job))
    assert (world.contract().paid_units, world.contract().closed) == (4, True)


def test_locked_funds_cannot_be_withdrawn() -> None:
    """Locked funds cannot be withdrawn: a registration's stake, a claim's deposit and a contract's price."""
    world = World(1)
    juror = world.jurors[0]
    with refused(ErrorCode.FREE_STAKE):
        world.submit(juror, ix.Stake(-200 * CYX - 1))
    world.submit(juror, ix.CheckIn(POOL, 0))  # It is offline, but its stake stays locked for three days.
    with refused(ErrorCode.FREE_STAKE):
        world.submit(juror, ix.Stake(-200 * CYX - 1))
    world.advance(slots=648_001)
    world.submit(juror, ix.Stake(-300 * CYX))
    world.claimed()
    with refused(ErrorCode.FREE_STAKE):
        world.submit(world.worker, ix.Stake(CLAIM_DEPOSIT - 1 - 2_000 * CYX))
    with refused(ErrorCode.BALANCE):
        world.submit(world.buyer, ix.Withdraw(MicroCyx(950 * CYX + 1), Lamports(0)))
    world.submit(world.buyer, ix.Withdraw(MicroCyx(950 * CYX), Lamports(0)))


def test_jury_selection_works_on_a_full_registry() -> None:
    """On a full registry, the jury equals the one computed off chain, within the default compute units."""
    world = World(1)
    address = layout.registry_address(PROGRAM, POOL)
    (place,) = world.roll().places
    data = world.data(address)
    assert data is not None
    entry = data[layout.ROLL_HEAD_BYTES :]
    filler_entries = b"".join(with_key(entry, number) for number in range(1, 4_095))
    world.set_data(address, with_field(data, "Roll.length", 4_095) + filler_entries)
    result = world.submit(world.worker, ix.CheckIn(POOL, 1))
    assert (len(world.roll().places), world.roll().places[0]) == (4_096, place)
    world.advance()
    assert result.compute_units_consumed() < 50_000, "the key is looked for in all places"
    contract = world.claimed()
    assert contract.claim is not None
    world.advance()
    assert world.submit(world.worker, ix.Seat(contract.job)).compute_units_consumed() < DEFAULT_COMPUTE_UNITS
    seated = world.contract().claim
    assert seated is not None and len(seated.jury) == 7
    assert seated.jury == jury(world.hashes[seated.slot], contract, world.roll())
