"""A claim's units are sampled once, no juror can block jury selection, and a closed contract shows unpaid claims."""

from __future__ import annotations

from dataclasses import replace

import pytest
from solders.rent import Rent

from cyxnode.ledger.client.compute_budget import set_budget
from cyxnode.ledger.contracts import layout
from cyxnode.protocol.contract import instructions as ix
from support.chain.contract_world import (
    CLAIM_DEPOSIT,
    CYX,
    MEMORY_MB,
    POOL,
    PROGRAM,
    PROGRAM_0_4_0,
    World,
    refused,
    signs,
)
from support.chain.jury_draw import jury
from support.chain.program_errors import ErrorCode
from support.chain.program_layout import with_field, with_key

either_release = pytest.mark.parametrize("program", [None, PROGRAM_0_4_0], ids=["current", "0.4.0"])


@either_release
def test_a_repeated_claim_keeps_its_units_and_gets_a_new_jury(program):
    world = World(12, program=program)
    first = world.seated()
    world.upgrade()
    for repeats in (1, 2):
        pending = world.claimed(first)
        assert (pending.claim.seed, pending.claim.jury) == (first.claim.seed, ())
        assert len(pending.claim.reserved) == 7
        world.advance()
        world.submit(world.worker, ix.Seat(first.job))
        claim = world.contract().claim
        assert claim.seed == first.claim.seed
        assert claim.jury == jury(world.hashes[claim.slot], pending, world.roll()) != first.claim.jury
        assert world.purse(world.worker).stake == 2_000 * CYX - repeats * CLAIM_DEPOSIT


@either_release
def test_the_claim_after_a_paid_one_has_its_own_draw(program):
    world = World(3, program=program)
    contract = world.claimed(world.paid(world.seated()))
    world.upgrade()
    assert contract.claim.seed == b""
    with refused(ErrorCode.NOT_SEATED):
        world.claimed(contract)
    world.submit(world.worker, ix.Seat(contract.job))
    assert world.contract().claim.seed == world.hashes[contract.claim.slot][: layout.SEED_BYTES]


@pytest.mark.parametrize("memories_mb", [[0], [MEMORY_MB + 1], [MEMORY_MB - 1], [0, MEMORY_MB], [1, 2, MEMORY_MB]])
def test_no_registration_after_a_claim_changes_a_small_jury(memories_mb):
    world = World(3)
    contract = world.claimed()
    for memory_mb in memories_mb:
        for juror in world.jurors:
            world.submit(juror, ix.CheckIn(POOL, memory_mb))
            world.advance()
    world.submit(world.worker, ix.Seat(contract.job))
    assert set(world.jury(world.contract())) == set(world.jurors)


@pytest.mark.parametrize(("place_kept", "reserved"), [(511, ()), (512, (0, 1, 2))])
def test_entries_are_reserved_only_if_no_other_key_can_take_them_before_the_seat(place_kept, reserved):
    world = World(3)
    address = layout.config_address(PROGRAM)
    world.set_data(address, with_field(world.data(address), "Config.place_kept", place_kept))
    assert world.claimed().claim.reserved == reserved


def test_a_claim_on_a_full_registry_needs_less_than_the_default_compute_units():
    """In the worst case, every entry but the last fails only the test of its memory."""
    world = World(1)
    address = layout.registry_address(PROGRAM, POOL)
    data = world.data(address)
    header = with_field(data[: layout.ROLL_HEAD_BYTES], "Roll.length", 4_096)
    capable_juror = data[layout.ROLL_HEAD_BYTES :]
    small_juror = with_field(capable_juror, "Place.memory_mb", 0)
    small_jurors = b"".join(with_key(small_juror, number) for number in range(4_095))
    world.set_data(address, header + small_jurors + capable_juror)
    assert world.submit(world.worker, world.claim(world.started())).compute_units_consumed() < 100_000
    assert world.contract().claim.reserved == (4_095,)


@either_release
@pytest.mark.parametrize(
    ("step", "is_unpaid"), [(World.again, False), (World.claimed, True), (World.seated, True), (World.paid, False)]
)
def test_a_closed_contract_names_its_unpaid_claim(program, step, is_unpaid):
    world = World(3, program=program)
    for started in (world.started(), world.paid(world.started(number=2))):
        contract = step(world, started)
        assert contract.unpaid_claim == b""
        assert world.closed(contract).unpaid_claim == (contract.claim.digest if is_unpaid else b"")


def test_a_claim_with_the_digest_and_slot_of_the_last_payment_still_counts_as_unpaid():
    world = World(3)
    contract = world.paid()
    world.submit(world.worker, ix.Claim(contract.job, 2, 4, contract.result), ix.Close(contract.job))
    assert world.contract().unpaid_claim == contract.result


def test_an_acceptance_in_the_transaction_of_its_claim_records_the_result_without_any_juror():
    world = World()
    contract = world.started()
    claim = world.claim(contract)
    instructions = world.encode(world.worker, ix.Stake(1), claim, world.acceptance(contract, 4), ix.Close(contract.job))
    world.send([*set_budget(100_000, 1), *instructions], [signs(world.worker)])
    closed = world.contract()
    assert (closed.paid_units, closed.result, closed.signers, closed.unpaid_claim) == (4, claim.digest, (), b"")
    assert world.purse(world.worker).stake == 2_000 * CYX + 1
    assert world.largest <= 1_232


@either_release
@pytest.mark.parametrize("party", ["worker", "buyer"])
def test_a_contract_closes_after_a_rise_in_rent(program, party):
    world = World(3, program=program)
    world.svm.set_rent(Rent(5_080, 1.0, 50))
    world.submit(world.worker, ix.Withdraw(0, world.purse(world.worker).lamports))
    contract = world.paid()
    world.submit(world.buyer, ix.Notice(contract.job))
    world.upgrade()
    world.svm.set_rent(Rent(6_960, 1.0, 50))
    world.advance(slots=2_000)
    world.submit(getattr(world, party), ix.Close(contract.job))
    world.submit(world.buyer, ix.Release(contract.job))
    assert (world.purse(world.buyer).balance, world.purse(world.buyer).lamports) == (980 * CYX, 10**8)


@pytest.mark.parametrize(("asked_slots", "slots"), [(0, 9_000), (300, 300), (9_001, 9_000), (2**16, 9_000)])
def test_a_juror_may_ask_for_a_shorter_registration_but_not_a_longer_one(asked_slots, slots):
    """A node of release 0.4.0 sends 0."""
    world = World(1)
    world.config = replace(world.config, waits=replace(world.config.waits, check_in=asked_slots))
    world.submit(world.jurors[0], ix.CheckIn(POOL, MEMORY_MB))
    assert world.roll().places[0].until == world.slot + slots
