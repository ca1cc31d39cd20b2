"""The newest frozen verifier computes what the live code computes, and the receipts of every release verify."""

import tarfile
from collections import Counter
from dataclasses import replace
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec import UNSET, structs

from cyxnode.protocol.contract import money
from cyxnode.protocol.contract.pools import PROGRAM_POOLS
from cyxnode.protocol.contract.statements import terms_bytes
from cyxnode.protocol.envelope.envelope import PROTOCOL_VERSION, seal
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.evidence import ranking
from cyxnode.protocol.evidence.receipt import NEWEST, load_receipt, open_receipt, verify_receipt
from cyxnode.protocol.messages.trade import Announce, Bid
from cyxnode.protocol.pool_ids import inference_pool
from fuzz.sample_receipt import JURORS, NETWORK, WORKER, awarded, receipt
from support.network.sample_messages import GENESIS, KEY, MESSAGES

RULES = NEWEST.protocols[-1]
MIRROR = "repeat the change in protocol/evidence/frozen/ for the version in development (docs/internals/releases.md)"
KINDS = st.sampled_from(["train", "predict", "infer", "converse", "script"])
POOLS = st.sampled_from([*PROGRAM_POOLS, bytes(32), inference_pool(bytes(32), "llama.cpp/1/1")])
NUMBERS = st.integers(1, 30).flatmap(lambda bits: st.integers(1, 2**bits))


def varied(kind, /, **fixed):
    """The sample message with any value in each of its amounts, also in those that are added later."""
    sample = next(one for one in MESSAGES if isinstance(one, kind))
    names = [name for name in sample.__struct_fields__ if type(getattr(sample, name)) is int and name != "repetition"]
    fields = st.fixed_dictionaries(dict.fromkeys(names, NUMBERS) | fixed)
    return fields.map(lambda values: structs.replace(sample, **values))


def test_the_newest_receipt_format_holds_evidence_of_every_protocol_version():
    assert [rules.version for rules in NEWEST.protocols] == list(range(1, PROTOCOL_VERSION + 1))


OWN_RANGES = {
    "saved_mb": st.just(UNSET) | NUMBERS,
    "min_jury": st.integers(0, 7),
    "instalment_s": st.integers(1, 1_800),
    "judging_slots": st.integers(1, 6_480_000),
}


@pytest.mark.slow
@settings(max_examples=200, deadline=None, derandomize=True)
@given(
    varied(Announce, kind=KINDS, pool=POOLS, slot_ms=st.just(UNSET) | st.integers(50, 399), **OWN_RANGES), varied(Bid)
)
def test_ranking_and_terms_equal_the_live_ones(announce, bid):
    announce = structs.replace(
        announce, price_limit=announce.price_limit + bid.price // 2, cost_limit=announce.cost_limit << 18
    )
    frozen_announce = RULES.open_announce(seal(KEY, GENESIS, announce), GENESIS).message
    longest_ms = min(ranking.longest_ms(announce), 2**52)
    for one in (bid, structs.replace(bid, work_ms=longest_ms), structs.replace(bid, work_ms=longest_ms + 1)):
        frozen = frozen_announce, RULES.open_bid(seal(KEY, GENESIS, one), GENESIS).message
        terms = ranking.terms_of(announce, one, 7)
        assert RULES.cost(*frozen) == ranking.cost(announce, one), MIRROR
        assert RULES.counts(*frozen) == ranking.counts(announce, one), MIRROR
        assert RULES.terms(*frozen, terms.last_slot).packed() == terms_bytes(terms), MIRROR


@settings(max_examples=25, deadline=None, derandomize=True)
@given(st.integers(1, 5_000_000), st.lists(st.tuples(st.integers(1, 250), st.integers(2, 3)), min_size=1, max_size=3))
def test_payments_equal_the_live_ones(price, claims):
    sample = awarded(instalments=4, price=price)
    live = Counter()
    terms = sample.contract.terms
    for units, jurors in claims:
        owed = money.claim_price(terms, sample.contract.paid_units, units)
        sample = sample.paid(jurors=JURORS[:jurors], units=units, charged=units)
        live.update(money.payments(owed, terms.fee, WORKER.node_id, sample.contract.signers, NETWORK.treasury))
    assert receipt(sample)["paid"] == {
        "worker": live[WORKER.node_id],
        "jurors": sum(live[key.node_id] for key in JURORS),
        "treasury": live[NETWORK.treasury],
        "returned": terms.price - live.total(),
    }, MIRROR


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
