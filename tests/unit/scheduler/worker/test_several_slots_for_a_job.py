"""Bids for a job on several slots."""

from __future__ import annotations

from dataclasses import replace

from cyxnode.protocol.contract.accounts import Purse
from cyxnode.scheduler.worker.bidding.leases import Leases, slots_needed
from cyxnode.scheduler.worker.bidding.quoting import Offer, quote
from support.market.fixed_slots import cpu_slot
from support.market.sale_world import announce, situation

JOB = bytes(32)
RICH = Purse(bytes(32), 10**9, 10**9, 0, 10**9, 0, 0, 0, 1)
OFFER = Offer(frozenset({"train"}), 8_000, 50_000, "", mflop_per_s=1_000, rate_micro_per_s=10_000)
NOW = situation(RICH, RICH)


def test_two_slots_bid_less_time_and_both_are_paid_for():
    one, two = (quote(JOB, announce(work_mflop=37_000, **more), OFFER, NOW) for more in ({}, {"gpus": 2}))
    assert (one.work_ms, one.price) == (37_000, 370_000)
    assert (two.work_ms, two.price) == (20_000, 400_000) and two.starts_in_ms > one.starts_in_ms


def test_only_equal_slots_that_can_isolate_their_network_form_a_group():
    first, second, third = (replace(cpu_slot(100), name=name) for name in "abc")
    count = slots_needed(announce(gpus=2))
    assert Leases().groups([first, replace(second, fingerprint=b"other"), third], count) == [(first, third)]
    assert Leases().groups([replace(slot, runs_ranks=False) for slot in (first, second)], count) == []
