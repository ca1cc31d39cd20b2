"""The newest frozen verifier computes what the live code computes, and the receipts of every release verify."""

import tarfile
from collections import Counter
from dataclasses import astuple, replace
from pathlib import Path
from types import SimpleNamespace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec import UNSET, structs

from cyxnode.protocol.contract import money
from cyxnode.protocol.contract.accounts import State
from cyxnode.protocol.contract.pools import PROGRAM_POOLS
from cyxnode.protocol.envelope.envelope import PROTOCOL_VERSION, seal
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.evidence import ranking
from cyxnode.protocol.evidence.receipt import NEWEST, load_receipt, open_receipt, verify_receipt
from cyxnode.protocol.messages.trade import Announce, Bid
from fuzz.sample_receipt import NETWORK, receipt
from sample_messages import GENESIS, KEY, MESSAGES

RULES = NEWEST.protocols[-1]
MIRROR = "repeat the change in protocol/evidence/frozen/ for the version in development (docs/versions.md)"
KINDS, POOLS = st.sampled_from(["train", "predict", "infer", "converse"]), st.sampled_from([*PROGRAM_POOLS, bytes(32)])
NUMBERS = st.integers(1, 30).flatmap(lambda bits: st.integers(1, 2**bits))


def varied(kind, /, **fixed):
    """The sample message with any value in each of its amounts, also in those that are added later."""
    sample = next(one for one in MESSAGES if isinstance(one, kind))
    names = [name for name in sample.__struct_fields__ if type(getattr(sample, name)) is int and name != "repetition"]
    fields = st.fixed_dictionaries(dict.fromkeys(names, NUMBERS) | fixed)
    return fields.map(lambda values: structs.replace(sample, **values))


def test_the_newest_receipt_format_holds_evidence_of_every_protocol_version():
    assert [rules.version for rules in NEWEST.protocols] == list(range(1, PROTOCOL_VERSION + 1))


@settings(max_examples=200, deadline=None, derandomize=True)
@given(varied(Announce, kind=KINDS, pool=POOLS, slot_ms=st.just(UNSET) | st.integers(50, 399)), varied(Bid))
def test_ranking_and_terms_equal_the_live_ones(announce, bid):
    announce = structs.replace(announce, price_limit=announce.price_limit + bid.price // 2)
    frozen_announce = RULES.open_announce(seal(KEY, GENESIS, announce), GENESIS).message
    longest_ms = min(ranking.longest_ms(announce), 2**52)
    for one in (bid, structs.replace(bid, work_ms=longest_ms), structs.replace(bid, work_ms=longest_ms + 1)):
        frozen = frozen_announce, RULES.open_bid(seal(KEY, GENESIS, one), GENESIS).message
        terms = ranking.terms_of(announce, one, 7)
        assert RULES.cost(*frozen) == ranking.cost(announce, one), MIRROR
        assert RULES.counts(*frozen) == ranking.counts(announce, one), MIRROR
        assert astuple(RULES.terms(*frozen, terms.last_slot)) == astuple(terms), MIRROR


@settings(max_examples=100, deadline=None, derandomize=True)
@given(NUMBERS, NUMBERS, st.integers(0, 1_000), st.integers(0, 7), st.sampled_from(["CARRIED", "PAID", "FALSE"]))
def test_payments_equal_the_live_ones(price, fee, units, jurors, status):
    sample = open_receipt(receipt()).contract
    right, terms = tuple(bytes([n]) * 32 for n in range(jurors)), replace(sample.terms, price=price, fee=fee)
    frozen = replace(sample, terms=terms, units=units, right=right, status=status)
    live = SimpleNamespace(
        state=State[status], terms=terms, units=units, right=right, worker=sample.worker, seed=bytes([jurors])
    )
    assert NEWEST.payments(frozen, NETWORK.treasury) == Counter(money.payments(live, NETWORK.treasury)), MIRROR
    assert price + NEWEST.fees_laid * fee == money.laid(terms), MIRROR


def test_the_receipts_of_release_156f1690_verify_and_report_float32():
    with tarfile.open(Path(__file__).parents[3] / "releases" / "156f1690" / "stored.tar.gz") as archive:
        files = [archive.extractfile(one).read() for one in archive if one.name.endswith(".receipt.json")]
    assert len(files) == 5
    for loaded in map(load_receipt, files):
        assert verify_receipt(loaded)[0] == "the buyer's signature and 18 field digests"
        assert (loaded["version"], open_receipt(loaded).precision) == (2, "float32")


def test_the_precision_of_each_pool_equals_the_live_one():
    terms = open_receipt(receipt()).contract.terms
    frozen = {pool.name: RULES.precision(replace(terms, pool=pool.id)) for pool in PROGRAM_POOLS.values()}
    assert frozen == {pool.name: pool.precision for pool in PROGRAM_POOLS.values()}, MIRROR


def test_a_buyer_cannot_sign_another_precision_than_that_of_the_pool():
    assert receipt()["precision"] == "float32"
    with pytest.raises(LocalError, match=r"receipt\.precision: does not follow from the evidence"):
        verify_receipt(receipt(precision="bf16"))


def test_a_newer_receipt_is_refused_by_its_version_and_not_by_its_fields():
    with pytest.raises(LocalError, match=r"receipt\.version: is 99, .* \(fix: update cyxnode\)"):
        load_receipt(b'{"version": 99, "something_new": 1}')
