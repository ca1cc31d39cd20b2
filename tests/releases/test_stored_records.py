"""Records tolerate added fields; unreadable money is an error; newer files are refused by their version."""

import json
from pathlib import Path

import msgspec
import pytest

from cyxnode.client.requester.packed import read_packed
from cyxnode.client.requester.result import read_result
from cyxnode.client.requester.summary import summarise
from cyxnode.gateway.auth.budgets import Budgets
from cyxnode.gateway.auth.keys import Keys
from cyxnode.gateway.refusals import status_of
from cyxnode.ledger.journal import MemoryJournal
from cyxnode.prepare.datasets.manifest import decode_manifest
from cyxnode.protocol import stored
from cyxnode.protocol.errors import DamagedRecord, LocalError
from cyxnode.scheduler.buyer.log.job_log import RECORDS, read_job_log
from cyxnode.scheduler.contract.records import StoredContract
from releases.stored_home import unpack
from support.market.chronicles import SETTLED, write
from support.processes.commands import assert_one_line, in_process


def test_a_record_may_lack_fields_with_defaults_and_have_unknown_ones():
    known = {"requester": b"r", "worker": b"w", "until_ms": 5}
    assert stored.decode(
        msgspec.msgpack.encode(known | {"added_later": [1]}), StoredContract, "a case"
    ) == StoredContract(**known)


@pytest.mark.parametrize("data", [b"", b"\xc1", msgspec.msgpack.encode({"requester": b"r", "worker": b"w"})])
def test_an_unreadable_record_is_named(data):
    with pytest.raises(DamagedRecord, match="the case of job 7 cannot be read"):
        stored.decode(data, StoredContract, "the case of job 7")


def test_a_job_whose_payment_is_unreadable_does_not_cost_zero():
    journal = MemoryJournal()
    number = write(journal, SETTLED)
    assert read_job_log(journal, number).cost > 0
    (key,) = (key for key, value in journal.items(RECORDS) if b"ending" in value)
    journal.put(key, b"\xc1")
    job_log = read_job_log(journal, number)
    assert summarise(job_log, running=False).cost_micro_cyx is None
    with pytest.raises(DamagedRecord, match="the cost of job"):
        read_result(job_log, {})


@pytest.mark.parametrize(
    ("suffix", "content"),
    [("spent", ""), ("spent", "5 1"), ("spent", "-5 1 0"), ("owed", ""), ("owed", "[]"), ("owed", '{"job": -1}')],
)
def test_an_unreadable_spending_record_renews_no_budget(suffix, content, tmp_path):
    keys = Keys(tmp_path)
    key = keys.authenticate(keys.add("laptop", budget=100))
    assert Budgets(keys).remaining(key) == 100
    (tmp_path / f"{key.digest}.{suffix}").write_text(content)
    with pytest.raises(DamagedRecord, match=f"{key.digest}.{suffix} cannot be read") as refused:
        Budgets(keys).remaining(key)
    assert status_of(refused.value) == 500


def test_newer_datasets_packed_orders_and_receipts_are_refused_by_their_version(tmp_path):
    unpack(Path(__file__).parent / "156f1690", tmp_path)
    manifest = json.loads((tmp_path / "home/datasets/points/manifest.json").read_text())
    with pytest.raises(LocalError, match=r"the dataset has format version 7, .*update cyxnode"):
        decode_manifest(json.dumps({"added_later": 1, **manifest, "version": 7}).encode())
    order = tmp_path / "small.order"
    order.write_bytes(order.read_bytes().replace(b"cyx/order/1\n", b"cyx/order/12\n"))
    with pytest.raises(LocalError, match=r"the packed order has format version 12, .*update cyxnode"):
        read_packed(order)
    receipt = tmp_path / "answer.receipt.json"
    receipt.write_text(json.dumps(json.loads(receipt.read_text()) | {"version": 40}))
    assert_one_line(in_process(tmp_path, "receipt", "verify", str(receipt)), "receipt.version", 2)
