"""A receipt proves each instalment of each contract, and that each began where the one before ended."""

from __future__ import annotations

import json
from copy import deepcopy
from dataclasses import replace

import pytest
from msgspec import UNSET, structs

from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.errors import LocalError, RemoteError
from cyxnode.protocol.evidence.frozen.receipt4 import is_leaf
from cyxnode.protocol.evidence.receipt import (
    RECEIPT_MAX_BYTES,
    contract_receipts,
    load_receipt,
    open_receipt,
    sign_receipt,
    verify_receipt,
)
from cyxnode.protocol.evidence.verdict import assess
from cyxnode.protocol.limits.compute import STEPS_MAX
from cyxnode.protocol.limits.deal import WORK_REPORT_MAX_BYTES
from cyxnode.protocol.limits.trade import INSTALMENTS_MAX
from cyxnode.protocol.order import PredictOrder, continued
from cyxnode.protocol.tree import Tree
from cyxnode.protocol.units import base58
from fuzz.sample_receipt import JURORS, ORDER, WORKER, awarded, receipt
from support.network.sample_messages import CID, KEY

STATE = CID[:-1] + "b"
OTHER_STATE = CID[:-1] + "c"
MORE_JURORS = [*JURORS, *(KeyPair(bytes([number]) * 32) for number in (8, 9))]
FIRST = awarded(instalments=4).paid(state=OTHER_STATE).paid(jurors=MORE_JURORS[2:4], state=STATE)
REST = continued(ORDER, 500, STATE, 77)
SECOND = awarded(REST, instalments=2, number=8).paid(state=OTHER_STATE).paid()


def test_a_receipt_covers_all_instalments_of_all_contracts():
    loaded = load_receipt(json.dumps(receipt(FIRST, SECOND)).encode())
    lines = verify_receipt(loaded)
    assert [(one["first_unit"], one["units"]["paid"], one["chained"]) for one in loaded["stages"]] == [
        (0, 500, True),
        (500, 500, True),
    ]
    assert loaded["total"]["paid_micro_cyx"] == FIRST.contract.terms.price // 2 + SECOND.contract.terms.price
    assert (loaded["status"], loaded["verification"]) == ("PAID", "approved by jurors")
    assert [one["units"] for one in loaded["instalments"]] == [250, 250]
    assert loaded["stages"][0]["verified_by"] == [base58(key.node_id) for key in MORE_JURORS[:4]]
    assert "3 jurors signed their approval; 500 of 500 units were paid in 2 instalments, according to the file" in lines
    assert "1000 of 1000 units" in lines[-1]
    opened = [(one["job"], open_receipt(one).contract.digest) for one in contract_receipts(loaded)]
    assert opened == [(base58(one.contract.job), one.contract.result) for one in (FIRST, SECOND)]


def test_work_without_a_jury_is_called_not_verified():
    unverified = receipt(awarded(min_jury=0).paid(jurors=[]))
    assert (unverified["verification"], unverified["verified_by"], unverified["paid"]["jurors"]) == (
        "not verified",
        [],
        0,
    )
    assert any(line.startswith("not verified") for line in verify_receipt(unverified))
    assert "not verified" in assess(unverified).guarantee
    unverified_start = awarded(instalments=2, min_jury=0).paid(jurors=[], state=STATE)
    assert receipt(unverified_start, SECOND)["verification"] == "not verified"
    with pytest.raises(LocalError, match=r"receipt\.verification: does not follow"):
        verify_receipt(sign_receipt(unverified | {"verification": "approved by jurors"}, KEY))


@pytest.mark.parametrize(("min_jury", "least"), [(1, 1), (2, 2), (3, 2), (4, 3), (5, 3), (7, 4)])
def test_each_claim_needs_a_majority_of_the_minimum_jury(min_jury, least):
    started = awarded(instalments=2, min_jury=min_jury)
    enough = MORE_JURORS[:least]
    assert verify_receipt(receipt(started.paid(jurors=enough).paid(jurors=enough)))
    with pytest.raises(RemoteError, match=rf"claims\[0\]: it has {least - 1} approvals"):
        started.paid(jurors=enough[1:]).paid(jurors=enough).stage()


@pytest.mark.parametrize(
    ("changes", "why"),
    [
        ({"jurors": [JURORS[0], JURORS[0]]}, "signs twice"),
        ({"jurors": [JURORS[0], WORKER]}, "is a party"),
        ({"jurors": [JURORS[0], KEY]}, "is a party"),
        ({"jurors": MORE_JURORS}, "has 5 approvals"),
        ({"previous": UNSET}, "does not continue"),
        ({"previous": bytes(32)}, "does not continue"),
        ({"spec_hash": bytes(32)}, "different order"),
        ({"charged": 251}, "does not allow a claim of 251 units"),
    ],
)
def test_a_claim_that_the_contract_could_not_have_paid_is_refused(changes, why):
    with pytest.raises(RemoteError, match=rf"claims\[2\]: .*{why}"):
        FIRST.paid(**changes).stage()


def test_no_more_units_are_paid_than_the_contract_has():
    with pytest.raises(RemoteError, match="a claim of 1 units after 500"):
        SECOND.paid(charged=1).stage()


def test_a_replaced_claim_cannot_follow_a_later_one():
    with pytest.raises(RemoteError, match="its number is not above"):
        replace(FIRST, contract=replace(FIRST.contract, claims=0)).paid().stage()


@pytest.mark.parametrize(
    ("order", "key", "why"),
    [
        (continued(ORDER, 500, OTHER_STATE), KEY, "does not begin from the last state"),
        (continued(ORDER, 750, STATE), KEY, "the stage before ended with unit 500"),
        (structs.replace(REST, seed=1), KEY, "different job"),
        (REST, MORE_JURORS[-1], "different job"),
    ],
)
def test_a_contract_must_continue_the_one_before(order, key, why):
    with pytest.raises(RemoteError, match=rf"stages\[1\]: .*{why}"):
        receipt(FIRST, awarded(order, key=key, number=8).paid())


def test_predictions_are_chained_by_their_outputs():
    order = PredictOrder(program=CID, data=CID, batches=10, secret=bytes(32))
    first = awarded(order, instalments=2).paid(result=STATE)
    assert verify_receipt(receipt(first, awarded(continued(order, 5, STATE), number=8).paid()))
    with pytest.raises(RemoteError, match="does not begin from"):
        receipt(first, awarded(continued(order, 5, OTHER_STATE), number=8).paid())


def test_a_receipt_without_the_first_contracts_says_so():
    assert any("only the buyer attests" in line for line in verify_receipt(receipt(SECOND)))


FORGERIES = {
    "a contract left out": lambda one: one["evidence"]["earlier"].pop(),
    "a contract twice": lambda one: one["evidence"]["earlier"].append(one["evidence"]["earlier"][0]),
    "the first claim left out": lambda one: one["evidence"]["claims"].pop(0),
    "the last claim left out": lambda one: one["evidence"]["claims"].pop(),
    "another number": lambda one: one["evidence"]["claims"][1].update(number=3),
    "approvals of another claim": lambda one: one["evidence"]["claims"][1].update(
        approvals=one["evidence"]["claims"][0]["approvals"]
    ),
    "claims of another contract": lambda one: one["evidence"]["earlier"][0].update(claims=one["evidence"]["claims"]),
    "another order": lambda one: one["evidence"].update(order=one["evidence"]["earlier"][0]["order"]),
    "unknown evidence": lambda one: one["evidence"].update(note=""),
    "less paid": lambda one: one["stages"][0]["paid"].update(worker=1),
    "another total": lambda one: one["total"].update(paid_micro_cyx=1),
    "an instalment hidden": lambda one: one["instalments"].pop(),
}


@pytest.mark.parametrize("forgery", FORGERIES)
def test_a_forged_receipt_fails_even_with_the_buyers_signature(forgery):
    forged = deepcopy(receipt(FIRST, SECOND))
    FORGERIES[forgery](forged)
    with pytest.raises(LocalError, match=r"^receipt\.\w"):
        verify_receipt(sign_receipt(forged, KEY))


@pytest.mark.slow
def test_the_longest_training_in_the_most_instalments_fits():
    sample = awarded(
        structs.replace(ORDER, steps=STEPS_MAX), instalments=2 * INSTALMENTS_MAX, price=10**10, price_limit=10**10
    )
    filled = {"losses": bytes(4 * sample.contract.terms.instalment), "report": bytes(WORK_REPORT_MAX_BYTES)}
    for _ in range(INSTALMENTS_MAX):
        sample = sample.paid(jurors=JURORS[:2], state=STATE, **filled)
    written = json.dumps(receipt(sample), indent=2).encode()
    assert len(written) < RECEIPT_MAX_BYTES // 4
    assert f"{STEPS_MAX} of {STEPS_MAX} units were paid in 1024 instalments" in str(
        verify_receipt(load_receipt(written))
    )


@pytest.mark.parametrize("count", [1, 2, 3, 7, 8, 13])
def test_the_frozen_proof_check_agrees_with_the_live_tree(count):
    leaves = [bytes([number]) * 32 for number in range(count)]
    tree = Tree(leaves)
    for index, leaf in enumerate(leaves):
        assert is_leaf(tree.root, count, index, leaf, tree.proof(index))
        assert not is_leaf(tree.root, count, index, b"x" * 32, tree.proof(index))
