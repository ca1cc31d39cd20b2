"""Forged, reused and misplaced signatures are refused, also in calls from another program."""

from __future__ import annotations

import struct
from collections.abc import Callable
from dataclasses import asdict, replace
from functools import lru_cache
from pathlib import Path

import pytest
from solders.compute_budget import set_compute_unit_limit
from solders.instruction import AccountMeta, Instruction
from solders.pubkey import Pubkey

from cyxnode.ledger.program.build import compile_object, link
from cyxnode.ledger.runtime.addresses import ED25519_PRECOMPILE
from cyxnode.ledger.runtime.precompile import SignedMessage, ed25519
from cyxnode.protocol.contract import instructions as ix
from cyxnode.protocol.contract.accounts import Contract
from cyxnode.protocol.contract.statements import acceptance_message, approval_message, award_message
from cyxnode.protocol.pool_ids import pool_id
from cyxnode.protocol.units import JobId, MicroCyx, NodeId
from support.chain.contract_world import CYX, POOL, PROGRAM, World, refused, signs
from support.chain.program_errors import ErrorCode

PRECOMPILE_INVALID_SIGNATURE = 2  # An error code of the Ed25519 precompile itself.
PROXY = Pubkey.from_string("Proxy11111111111111111111111111111111111111")


@pytest.fixture
def world() -> World:
    return World(5)


def _signed(world: World, contract: Contract, message: bytes, count: int = 3) -> Instruction:
    signers = world.jury(contract)[:count]
    return ed25519([SignedMessage(signer.node_id, signer.sign(message), message) for signer in signers])


def _judge(world: World, contract: Contract, *before: Instruction) -> None:
    """Send a Judge instruction after `before`, instead of after its own precompile instruction."""
    judge = world.encode(world.worker, world.approval(contract))[-1]
    world.send([*before, judge], [signs(world.worker)])


def test_a_signature_with_a_flipped_bit_is_refused(world: World) -> None:
    approval = world.approval(world.seated())
    (first, good), *rest = approval.signatures
    with refused(PRECOMPILE_INVALID_SIGNATURE, index=0):
        world.submit(world.worker, replace(approval, signatures=((first, bytes([good[0] ^ 1]) + good[1:]), *rest)))


CHANGES: dict[str, Callable[[Contract], Contract]] = {
    "another job": lambda contract: replace(contract, job=JobId(b"j" * 32)),
    "another worker": lambda contract: replace(contract, worker=NodeId(b"w" * 32)),
    "another number": lambda contract: replace(contract, claim=replace(contract.claim, number=2)),
    "other units": lambda contract: replace(contract, claim=replace(contract.claim, units=3)),
    "another digest": lambda contract: replace(contract, claim=replace(contract.claim, digest=bytes(32))),
}


@pytest.mark.parametrize("change", CHANGES)
def test_an_approval_of_another_claim_is_refused(world: World, change: str) -> None:
    contract = world.seated()
    with refused(ErrorCode.MESSAGE):
        _judge(world, contract, _signed(world, contract, world.message(CHANGES[change](contract))))


def test_an_approval_for_another_chain_program_or_statement_is_refused(world: World) -> None:
    contract = world.seated()
    genesis = world.config.genesis
    right = world.message(contract)
    claim_fields = (1, 4, contract.claim.digest)
    for message in (
        approval_message(bytes(32), bytes(PROGRAM), contract, *claim_fields), b"CYX2" + right[4:],
        approval_message(genesis, bytes(32), contract, *claim_fields), right[:4] + b"\x03" + right[5:],
    ):  # fmt: skip
        with refused(ErrorCode.MESSAGE):
            _judge(world, contract, _signed(world, contract, message))


def test_terms_changed_after_the_award_are_refused(world: World) -> None:
    terms = world.terms()
    award = world.award(terms)
    message = award_message(world.config.genesis, bytes(PROGRAM), world.buyer.node_id, world.worker.node_id, terms)
    signed = ed25519([SignedMessage(world.buyer.node_id, award.award, message)])
    for name, value in asdict(terms).items():
        changed = replace(terms, **{name: bytes(32) if isinstance(value, bytes) else value + 1})
        *_, start = world.encode(world.worker, replace(award, terms=changed))
        with refused(ErrorCode.QUORUM if name == "quorum" else ErrorCode.MESSAGE):
            world.send([signed, start], [signs(world.worker)])


def test_an_acceptance_pays_only_the_units_that_it_names(world: World) -> None:
    contract = world.started()
    signed, _ = world.encode(world.worker, world.acceptance(contract, 1))
    _, accept = world.encode(world.worker, world.acceptance(contract, 2))
    with refused(ErrorCode.MESSAGE):
        world.send([signed, accept], [signs(world.worker)])


def test_an_award_to_another_worker_is_refused(world: World) -> None:
    award = world.award(world.terms())
    signed, _ = world.encode(world.worker, award)
    *_, start = world.encode(world.jurors[0], award)
    with refused(ErrorCode.MESSAGE):
        world.send([signed, start], [signs(world.jurors[0])])


def test_the_precompile_must_directly_precede_the_instruction(world: World) -> None:
    contract = world.seated()
    signed = _signed(world, contract, world.message(contract))
    judge = world.encode(world.worker, world.approval(contract))[-1]
    for instructions in ([judge, signed], [signed, set_compute_unit_limit(100_000), judge]):
        with refused(ErrorCode.PRECOMPILE_MISSING):
            world.send(instructions, [signs(world.worker)])
    world.send([set_compute_unit_limit(100_000), signed, judge], [signs(world.worker)])


@pytest.mark.parametrize("following", range(4))
def test_a_first_instruction_is_refused_for_lack_of_a_precompile(world: World, following: int) -> None:
    """A Judge instruction at index 0 is refused, because no precompile precedes it.

    Where its predecessor's offset would be, the sysvar has the number of instructions, which the sender chooses.
    """
    contract = world.seated()
    signed = _signed(world, contract, world.message(contract), count=1)
    judge = world.encode(world.worker, world.approval(contract))[-1]
    with refused(ErrorCode.PRECOMPILE_MISSING):
        world.send([judge, *[signed] * following], [signs(world.worker)])


@pytest.mark.parametrize("field", [1, 3, 6], ids=["signature", "key", "message"])
def test_precompile_offsets_into_another_instruction_are_refused(world: World, field: int) -> None:
    """Such offsets are refused, as the precompile would verify other bytes than the program reads."""
    contract = world.seated()
    honest = _signed(world, contract, world.message(contract))
    data = bytearray(honest.data)
    for entry in range(data[0]):
        struct.pack_into("<H", data, 2 + 14 * entry + 2 * field, 0)
    with refused(ErrorCode.PRECOMPILE_FOREIGN, index=2):
        _judge(world, contract, honest, Instruction(ED25519_PRECOMPILE, bytes(data), []))


@pytest.mark.parametrize("length", [0, 39, 41])
def test_a_signed_message_of_another_length_is_refused(world: World, length: int) -> None:
    contract = world.seated()
    message = (world.message(contract) + b"!")[:length]
    with refused(ErrorCode.PRECOMPILE_LENGTH):
        _judge(world, contract, _signed(world, contract, message))


def test_the_message_may_be_at_any_offset_in_the_precompile(world: World) -> None:
    """A separate copy of the message for each signature is as valid as a shared one."""
    contract = world.seated()
    message = world.message(contract)
    tail = b""
    head = b"\x03\x00"
    for juror in world.jury(contract)[:3]:
        at = 2 + 3 * 14 + len(tail)
        head += struct.pack("<7H", at, 0xFFFF, at + 104, 0xFFFF, at + 64, 40, 0xFFFF)  # the key ends where the data end
        tail += juror.sign(message) + message + juror.node_id
    _judge(world, contract, Instruction(ED25519_PRECOMPILE, head + tail, []))


def test_a_precompile_instruction_with_accounts_is_accepted(world: World) -> None:
    """A precompile instruction with accounts is accepted, although they shift its data in the sysvar."""
    contract = world.seated()
    signed = _signed(world, contract, world.message(contract))
    accounts = [AccountMeta(Pubkey.new_unique(), False, False)] * 2
    _judge(world, contract, Instruction(ED25519_PRECOMPILE, bytes(signed.data), accounts))


def test_a_precompile_without_signatures_is_refused(world: World) -> None:
    contract = world.seated()
    with refused(ErrorCode.SIGNATURES):
        _judge(world, contract, Instruction(ED25519_PRECOMPILE, b"\0\0", []))


def test_an_acceptance_with_two_signatures_is_refused(world: World) -> None:
    contract = world.started()
    message = acceptance_message(world.config.genesis, bytes(PROGRAM), contract, 10)
    accept = world.encode(world.worker, world.acceptance(contract))[-1]
    both = [SignedMessage(key.node_id, key.sign(message), message) for key in (world.buyer, world.worker)]
    with refused(ErrorCode.SIGNATURES):
        world.send([ed25519(both), accept], [signs(world.worker)])


# calls from another program


@lru_cache(maxsize=1)
def _proxy() -> bytes:
    return link(compile_object(Path(__file__).with_name("proxy.c")))


def _through_proxy(step: Instruction, times: int = 1) -> Instruction:
    accounts = [AccountMeta(step.program_id, False, False), *step.accounts]
    return Instruction(PROXY, bytes([times]) + bytes(step.data), accounts)


def test_another_program_needs_the_same_signatures_and_is_paid_once(world: World) -> None:
    """In a cross-program call, the sysvar gives the caller's index, so the precompile must precede the caller."""
    world.svm.add_program(PROXY, _proxy())
    contract = world.seated()
    signed, judge = world.encode(world.worker, world.approval(contract))
    worker = [signs(world.worker)]
    with refused(ErrorCode.PRECOMPILE_MISSING):
        world.send([_through_proxy(judge)], worker)
    with refused(ErrorCode.PRECOMPILE_MISSING):
        world.send([signed, _through_proxy(judge, times=0), _through_proxy(judge)], worker)
    with refused(ErrorCode.NO_CLAIM):
        world.send([signed, _through_proxy(judge, times=2)], worker)
    world.send([signed, _through_proxy(judge)], worker)


def test_a_whole_contract_works_through_cross_program_calls(world: World) -> None:
    """Accounts are also created, grown and deleted within such calls."""
    world.svm.add_program(PROXY, _proxy())

    def send(key: str, request: ix.Instruction) -> None:
        signer = getattr(world, key)
        *before, instruction = world.encode(signer, request)
        world.send([*before, _through_proxy(instruction)], [signs(signer)])

    send("worker", ix.CheckIn(pool_id("text"), 1))
    send("worker", ix.CheckIn(POOL, 1))
    send("worker", world.award(world.terms()))
    job = world.contract().job
    send("worker", world.claim(world.contract()))
    world.advance()
    send("buyer", ix.Seat(job))
    send("worker", world.approval(world.contract()))
    send("worker", world.acceptance(world.contract()))
    send("buyer", ix.Notice(job))
    send("worker", ix.Close(job))
    send("buyer", ix.Release(job))
    send("worker", ix.Withdraw(MicroCyx(CYX), world.purse(world.worker).lamports))
    assert world.find(job) is None
    assert len(world.roll().places) == 6
