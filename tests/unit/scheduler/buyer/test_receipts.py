"""The buyer writes one receipt over a job's contracts, and the same bytes as before for those of earlier releases."""

from __future__ import annotations

import json
import tarfile
from dataclasses import replace
from functools import cache
from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec import structs

from cyxnode.ledger.journal import MemoryJournal
from cyxnode.p2p.store.store import memory_store
from cyxnode.protocol.envelope.envelope import seal
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.errors import RemoteError
from cyxnode.protocol.evidence.frozen.receipt2 import canonical
from cyxnode.protocol.evidence.receipt import contract_receipts, open_receipt, verify_receipt
from cyxnode.protocol.messages.conversation import Answered
from cyxnode.protocol.messages.deal import Approval
from cyxnode.protocol.order import ConversationOrder, continued, decode_order
from cyxnode.scheduler.buyer.log.job_log import JobLog
from cyxnode.scheduler.buyer.log.phases import JobPhase
from cyxnode.scheduler.buyer.plan import write_stage
from cyxnode.scheduler.buyer.receipts import BUYER_FIELDS, ReceiptLog, answer_receipt
from cyxnode.simulation.world.clock import VirtualClock
from fuzz import sample_receipt
from fuzz.sample_receipt import JURORS, NETWORK, ORDER, WORKER, awarded
from support.network.sample_messages import CID, GENESIS, KEY, MESSAGES

OTHER_KEY = KeyPair(b"s" * 32)
FIRST = awarded(instalments=4).paid(state=CID).paid(state=CID)
SECOND = awarded(continued(ORDER, 500, CID), number=8).paid()


class Buyer:
    """A ReceiptLog on a journal in memory."""

    def __init__(self, network=NETWORK, key=KEY, store=None):
        journal = MemoryJournal()
        self.troubles = []
        self.job_log = JobLog(journal, 1)
        self.journal = journal
        self.chain = SimpleNamespace(
            network=(network.genesis, network.program),
            config=network,
            party=SimpleNamespace(wire=SimpleNamespace(key=key)),
        )
        record = SimpleNamespace(journal=journal, job_log=self.job_log, warn=self.troubles.append)
        self.log = ReceiptLog(record, self.chain, store)

    def paid(self, sample):
        self.job_log.evidence["award"] = sample.award
        return sample


def test_the_receipt_covers_the_stored_contracts():
    buyer = Buyer()
    buyer.log.add(buyer.paid(FIRST))
    assert [len(buyer.log.before(unit)) for unit in (0, 500)] == [0, 1]
    receipt = buyer.log.receipt(buyer.paid(SECOND))
    assert verify_receipt(receipt) and not buyer.troubles
    assert [one["units"]["paid"] for one in receipt["stages"]] == [500, 500]


async def test_a_job_that_nobody_continues_ends_with_its_stored_result():
    buyer = Buyer(store=memory_store(1 << 20, VirtualClock()))
    assert await buyer.log.last_result(500) is None
    buyer.log.add(buyer.paid(awarded(instalments=2).paid(result=await buyer.log.store.put(b"weights", until_ms=2**50))))
    result, receipt = await buyer.log.last_result(500)
    assert bytes(result) == b"weights" and verify_receipt(receipt) and receipt["units"] == {"paid": 500, "all": 1_000}


def test_invalid_approvals_are_left_out_of_the_receipt():
    sample = awarded(instalments=2).paid(jurors=[WORKER, *JURORS])
    forged = Approval(OTHER_KEY.node_id, bytes(64))
    sample = replace(
        sample, claims=(structs.replace(sample.claims[0], approvals=(forged, *sample.claims[0].approvals)),)
    )
    sample = sample.paid(jurors=[OTHER_KEY, *JURORS])
    sample = replace(sample, contract=replace(sample.contract, signers=sample.contract.signers[1:]))
    buyer = Buyer()
    receipt = buyer.log.receipt(buyer.paid(sample))
    assert verify_receipt(receipt) and set(open_receipt(receipt).contract.right) == {key.node_id for key in JURORS}


@pytest.mark.parametrize("claims", [FIRST.claims[:1], FIRST.claims[1:], ()])
def test_missing_evidence_costs_only_the_receipt(claims):
    buyer = Buyer()
    assert buyer.log.receipt(buyer.paid(replace(FIRST, claims=claims))) is None
    assert buyer.troubles[0].startswith("no receipt: ")


def test_unchained_contracts_yield_a_receipt_for_the_last_one_only():
    buyer = Buyer()
    buyer.log.add(buyer.paid(awarded(instalments=4).paid(state=CID)))
    receipt = buyer.log.receipt(buyer.paid(SECOND))
    assert verify_receipt(receipt) and [one["chained"] for one in receipt["stages"]] == [False]
    assert "does not cover the earlier contracts" in buyer.troubles[0]


def test_a_response_receipt_carries_the_signatures_of_worker_and_buyer():
    conversation = awarded(ConversationOrder(model=bytes(32), secret=bytes(32)))
    buyer = Buyer()
    answered = structs.replace(
        next(one for one in MESSAGES if isinstance(one, Answered)), job=conversation.contract.job
    )
    buyer.job_log.evidence |= {"award": conversation.award, "order": conversation.order}
    receipt = answer_receipt(buyer.job_log, buyer.chain, seal(WORKER, GENESIS, answered), 0)
    assert "the buyer accepted 125 of at most 1000 units" in verify_receipt(receipt)
    assert receipt["paid"] == {"worker": 112_500, "jurors": 0, "treasury": 12_500, "returned": 875_000}
    assert (receipt["result"]["answer"], receipt["verification"]) == (3, "not verified")
    with pytest.raises(RemoteError, match="not the worker's answer"):
        answer_receipt(buyer.job_log, buyer.chain, seal(OTHER_KEY, GENESIS, answered), 0)


@cache
def released(release):
    """The receipts that a release wrote, and their buyer's key."""
    with tarfile.open(Path(__file__).parents[3] / "releases" / release / "stored.tar.gz") as archive:
        files = {
            one.name: archive.extractfile(one).read()
            for one in archive
            if one.name.endswith((".receipt.json", "requester/key.json"))
        }
    receipts = [json.loads(data) for name, data in files.items() if name.endswith(".receipt.json")]
    return receipts, KeyPair(bytes(json.loads(files["home/requester/key.json"])[:32]))


def former_buyer(receipt, key):
    """Return a buyer with the journal that the release had when it wrote this receipt."""
    buyer = Buyer(open_receipt(receipt).network, key)
    buyer.job_log.transactions = receipt["transactions"]
    buyer.job_log.stages = receipt["timeline_ms"]
    buyer.job_log.phase = JobPhase.SETTLED
    buyer.job_log.since_ms = receipt["completed_in_ms"]
    for stage in receipt.get("stages", [])[:-1]:
        entry = {name: value for name, value in stage.items() if name not in ("first_unit", "chained")}
        write_stage(
            buyer.journal, 1, stage["first_unit"], entry | {name: receipt[name] for name in ("network", *BUYER_FIELDS)}
        )
    return buyer


@pytest.mark.parametrize("release", ["156f1690", "85a2388e"])
def test_an_award_of_an_earlier_release_gets_the_receipt_that_it_wrote(release):
    receipts, key = released(release)
    for receipt in receipts:
        buyer = former_buyer(receipt, key)
        opened_receipt = open_receipt(receipt)
        last = receipt.get("stages", [{}])[-1]
        evidence = opened_receipt.evidence
        contract = opened_receipt.contract
        buyer.job_log.evidence |= {"award": evidence.award, "order": evidence.order}
        if evidence.answered:
            rebuilt_receipt = answer_receipt(buyer.job_log, buyer.chain, evidence.answered, receipt["completed_in_ms"])
        else:
            order = bytes.fromhex(last.get("order", "")) or FIRST.order
            proof = tuple(map(bytes.fromhex, last.get("first_proof", ())))
            work = SimpleNamespace(
                contract=SimpleNamespace(signers=contract.right, paid_units=contract.units),
                order=order,
                claims=(SimpleNamespace(file=evidence.file),),
                stored=SimpleNamespace(
                    order=order,
                    fault=False,
                    accepted=bool(evidence.acceptance),
                    first_proof=proof,
                    last_state=None,
                    opinions=(b"junk", *reversed(evidence.opinions)),
                ),
            )
            rebuilt_receipt = buyer.log.receipt(work)
        assert canonical(rebuilt_receipt) == canonical(receipt)


def test_a_new_contract_carries_the_stages_of_release_85a2388e(monkeypatch):
    receipts, key = released("85a2388e")
    (staged,) = (one for one in receipts if one["version"] == 4)
    buyer = former_buyer(staged, key)
    network = open_receipt(staged).network
    monkeypatch.setattr(sample_receipt, "GENESIS", network.genesis)
    monkeypatch.setattr(sample_receipt, "WHERE", (network.genesis, network.program))
    rest = decode_order(bytes.fromhex(staged["stages"][-1]["order"]))
    receipt = buyer.log.receipt(buyer.paid(awarded(rest, key=key).paid()))
    assert verify_receipt(receipt) and not buyer.troubles
    assert (receipt["version"], receipt["total"]["units"]) == (8, staged["total"]["units"])
    assert [one["chained"] for one in receipt["stages"]] == [True, False]
    old = open_receipt(contract_receipts(receipt)[0])
    assert old == open_receipt(contract_receipts(staged)[0])
