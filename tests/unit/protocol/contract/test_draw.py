"""The random selection of jurors and of the units that they check."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from hashlib import sha256

import pytest

from cyxnode.protocol.contract.accounts import JurorRegistry, OpenClaim, Registration
from cyxnode.protocol.contract.draw import can_seat, capable_jurors, drawn_units
from fuzz.sample_receipt import awarded
from support.chain.jury_draw import jury

CLAIM = OpenClaim(number=1, units=2, digest=bytes(32), slot=900, roll_length=100)
CONTRACT = replace(awarded().contract, claim=CLAIM)
MEMORY_MB = CONTRACT.terms.memory_mb
PLACES = [Registration(bytes([number]) * 32, 899, 900, MEMORY_MB) for number in range(20)]
SEEDS = [sha256(b"%d" % number).digest() for number in range(600)]


def roll(*places):
    return JurorRegistry(CONTRACT.terms.pool, places)


@pytest.mark.parametrize(
    "changes",
    [
        {"key": CONTRACT.worker},
        {"key": CONTRACT.requester},
        {"key": PLACES[0].key},
        {"since": 900},
        {"until": 899},
        {"memory_mb": MEMORY_MB - 1},
    ],
)
def test_only_distinct_capable_non_parties_count_towards_the_minimum_jury(changes):
    assert set(jury(SEEDS[0], CONTRACT, roll(*PLACES[:3]))) == {one.key for one in PLACES[:3]}
    short = roll(*PLACES[:2], replace(PLACES[2], **changes))
    assert jury(SEEDS[0], CONTRACT, short) == ()
    assert len(capable_jurors(short, CLAIM.slot, MEMORY_MB, CONTRACT.worker, CONTRACT.requester)) == 2


def test_registrations_that_were_appended_after_the_claim_are_not_drawn():
    earlier = replace(CONTRACT, claim=replace(CLAIM, roll_length=4))
    assert set(jury(SEEDS[0], earlier, roll(*PLACES))) == {one.key for one in PLACES[:4]}


def test_each_registration_is_drawn_equally_often():
    juries = [jury(seed, CONTRACT, roll(*PLACES)) for seed in SEEDS]
    assert {len(set(one)) for one in juries} == {7}
    counts = Counter(key for one in juries for key in one)
    assert all(counts[one.key] == pytest.approx(600 * 7 / 20, abs=47) for one in PLACES)  # four standard deviations


@pytest.mark.parametrize("units", [1, 3, 4, 10])
def test_four_different_units_are_drawn_and_each_equally_often(units):
    draws = [drawn_units(seed, CONTRACT.job, units) for seed in SEEDS]
    count = min(4, units)
    assert {(len(one), len(set(one))) for one in draws} == {(count, count)}
    counts = Counter(unit for one in draws for unit in one)
    assert counts == pytest.approx(dict.fromkeys(range(1, units + 1), 600 * count / units), abs=48)


def test_a_jury_is_selected_once_and_only_while_the_slot_hash_is_available():
    assert [can_seat(CLAIM, slot) for slot in (900, 901, 1_412, 1_413)] == [False, True, True, False]
    assert not can_seat(replace(CLAIM, jury=(PLACES[0].key,)), 901)
