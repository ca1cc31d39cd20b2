"""Wallet history: merging signature lists, rejecting malformed RPC responses and describing instructions."""

from __future__ import annotations

import copy
import random
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from solders.pubkey import Pubkey

from cyxnode.ledger.client.past_transaction import PastTransaction, decode_transaction
from cyxnode.ledger.contracts.instructions import CONVERT, InstructionEncoder
from cyxnode.ledger.contracts.layout import contract_address, purse_address
from cyxnode.ledger.runtime.calls import PastInstruction
from cyxnode.ledger.server.methods import RpcMethods
from cyxnode.ledger.wallet.history import merge_signatures
from cyxnode.ledger.wallet.words import WalletView, describe_transaction, failure_text
from cyxnode.protocol.contract import instructions as ix
from cyxnode.protocol.contract.accounts import NO_DIGEST, Config, Contract, Waits
from cyxnode.protocol.contract.statements import job_id
from cyxnode.protocol.errors import RemoteError
from cyxnode.protocol.units import Lamports, MicroCyx, NodeId, base58
from support.chain.ledger_town import TERMS
from support.chain.ledger_world import CYX, SOL, make_cluster, payment, wallet

ALICE = wallet("alice").pubkey()
PROGRAM = bytes([1] * 32)
MINT = bytes([2] * 32)
KEY = Pubkey.from_bytes(PROGRAM)
BUYER = NodeId(bytes(ALICE))
WORKER = NodeId(bytes(wallet("bob").pubkey()))
JOB = job_id(BUYER, 1)
CONTRACT = Contract(job=JOB, requester=BUYER, worker=WORKER, terms=TERMS, started_slot=0)
CONFIG = Config(
    mint=MINT, treasury=NodeId(bytes([3] * 32)), genesis=bytes([5] * 32), place_stake=MicroCyx(1), waits=Waits()
)


def seen_by(owner: NodeId) -> WalletView:
    account = bytes(contract_address(KEY, JOB))
    return WalletView(owner, MINT, PROGRAM, bytes(purse_address(KEY, owner)), {account: JOB})


VIEW = seen_by(BUYER)


@given(st.lists(st.integers(0, 3), max_size=12), st.data())
def test_merging_preserves_the_order_of_each_list(steps: list[int], data: st.DataObject) -> None:
    """For any three subsets of one history, each list keeps its order, and slots never increase."""
    slots = [100 - sum(steps[: number + 1]) for number in range(len(steps))]
    truth = [(str(number), slot) for number, slot in enumerate(slots)]
    subsets = data.draw(st.lists(st.sets(st.sampled_from(truth)) if truth else st.just(set()), min_size=3, max_size=3))
    lists = [[entry for entry in truth if entry in chosen] for chosen in subsets]
    merged = merge_signatures(lists)
    assert sorted(merged) == sorted({name for one in lists for name, _ in one})
    slot_of = dict(truth)
    assert [slot_of[name] for name in merged] == sorted((slot_of[name] for name in merged), reverse=True)
    for one in lists:
        assert [name for name in merged if name in dict(one)] == [name for name, _ in one]


def test_merging_terminates_for_contradictory_lists() -> None:
    assert sorted(merge_signatures([[("a", 1), ("b", 1)], [("b", 1), ("a", 1)]])) == ["a", "b"]
    assert merge_signatures([[("a", 1), ("b", 9)]]) == ["a", "b"], "a server that lists against the slots"


def landed() -> tuple[str, dict[str, Any]]:
    """A payment to Alice, and what an RPC server says of it."""
    cluster = make_cluster()
    signature = cluster.send(payment(cluster, ALICE, SOL))
    options = {"encoding": "base64", "maxSupportedTransactionVersion": 0}
    return signature, RpcMethods(cluster).call("getTransaction", [signature, options])


def test_a_valid_transaction_response_is_decoded() -> None:
    past = decode_transaction(*landed())
    assert past.error is None and past.fee == 5_000 and past.tokens == {}
    assert past.lamports[bytes(ALICE)] == (0, SOL)
    assert (
        describe_transaction(VIEW, past) == [f"received 1.000000000 SOL from {base58(past.payer)}"]
        and failure_text(VIEW, past) == ""
    )


@pytest.mark.parametrize(
    "change",
    [
        lambda answer: answer.update(meta=None),
        lambda answer: answer.update(transaction=["", "base64"]),
        lambda answer: answer.update(transaction=["!", "base64"]),
        lambda answer: answer.update(transaction=[answer["transaction"][0], "base58"]),
        lambda answer: answer.update(transaction={"signatures": []}),
        lambda answer: answer["meta"].update(preBalances=[1]),
        lambda answer: answer["meta"].update(fee="much"),
        lambda answer: answer["meta"].update(loadedAddresses={"writable": ["x"], "readonly": []}),
        lambda answer: answer["meta"].update(
            postTokenBalances=[{"accountIndex": 99, "mint": "1" * 32, "uiTokenAmount": {"amount": "1"}}]
        ),
        lambda answer: answer["meta"].update(
            postTokenBalances=[{"accountIndex": 0, "mint": "1" * 32, "uiTokenAmount": {"amount": "one"}}]
        ),
    ],
)
def test_a_malformed_response_raises_remote_error(change: Any) -> None:
    signature, answer = landed()
    wrong = copy.deepcopy(answer)
    change(wrong)
    with pytest.raises(RemoteError, match=signature):
        decode_transaction(signature, wrong)


def test_a_response_with_another_signature_is_rejected() -> None:
    _, answer = landed()
    with pytest.raises(RemoteError, match="its signature does not match"):
        decode_transaction("5" * 88, answer)


@given(st.binary(max_size=200), st.integers(0, 8), st.sampled_from([PROGRAM, bytes(32), MINT]), st.booleans())
def test_arbitrary_instruction_bytes_can_be_described(data: bytes, accounts: int, program: bytes, fails: bool) -> None:
    """A failed transaction may carry any bytes at all."""
    if data:
        data = bytes([data[0] % (CONVERT + 3)]) + data[1:]
    one = PastInstruction(program, tuple(random.Random(accounts).randbytes(32) for _ in range(accounts)), data)
    error = {"InstructionError": [0, {"Custom": 163}]} if fails else None
    past = PastTransaction("s", 1, None, error, 0, WORKER, (one,), {}, {})
    assert all(isinstance(line, str) and line for line in describe_transaction(VIEW, past))
    assert failure_text(VIEW, past).startswith("the escrow balance is too low") is (fails and program == PROGRAM)


def description_of(instruction: ix.Instruction, signer: NodeId = BUYER, view: WalletView = VIEW) -> str:
    """Encode an instruction as the client does, and return its one-line description."""
    instructions = InstructionEncoder(KEY, signer, CONFIG, {JOB: CONTRACT}).encode([instruction])
    past = tuple(
        PastInstruction(bytes(i.program_id), tuple(bytes(a.pubkey) for a in i.accounts), i.data) for i in instructions
    )
    (line,) = describe_transaction(view, PastTransaction("s", 1, None, None, 0, signer, past, {}, {}))
    return line


NAME = f"job {base58(JOB)}"
SIGNED = ((WORKER, bytes(64)),)


@pytest.mark.parametrize(
    ("instruction", "text"),
    [
        (ix.Deposit(MicroCyx(CYX), Lamports(5)), "deposited 1.000000 CYX into the escrow balance"),
        (ix.Withdraw(MicroCyx(CYX), Lamports(5)), "withdrew 1.000000 CYX from the escrow balance"),
        (ix.Stake(2 * CYX), "staked 2.000000 CYX"),
        (ix.Stake(-2 * CYX), "unstaked 2.000000 CYX"),
        (ix.CheckIn(bytes(32), 7), "checked in as a juror"),
        (ix.CheckIn(bytes(32), 0), "left the juror registry"),
        (ix.Claim(JOB, 2, 3, NO_DIGEST), f"claimed 3 units of {NAME} (claim 2)"),
        (ix.Seat(JOB), f"selected the jurors of {NAME}"),
        (ix.Judge(JOB, SIGNED), f"jurors approved a claim of {NAME}"),
        (ix.Accept(JOB, 10, bytes(64)), f"the buyer accepted the first 10 units of {NAME}"),
        (ix.Notice(JOB), f"gave notice on {NAME}"),
        (ix.Close(JOB), f"ended the contract of {NAME}"),
        (ix.Release(JOB), f"deleted the account of {NAME}, whose rent returned to the escrow account"),
    ],
)
def test_each_instruction_has_a_description(instruction: ix.Instruction, text: str) -> None:
    assert description_of(instruction) == text


def test_a_start_is_described_from_the_buyers_and_the_workers_view() -> None:
    start = ix.Start(BUYER, TERMS, bytes(64))
    assert description_of(start, WORKER) == f"a worker started {NAME} for 50.000000 CYX"
    assert description_of(start, WORKER, seen_by(WORKER)) == f"started {NAME} for 50.000000 CYX"
