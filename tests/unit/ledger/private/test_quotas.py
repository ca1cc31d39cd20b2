"""The faucet's limits."""

import msgspec
import pytest

from cyxnode.ledger.journal import MemoryJournal
from cyxnode.ledger.private.quotas import FaucetQuota, MemberLimits
from cyxnode.protocol.errors import Refusal
from cyxnode.protocol.hosts import address_group
from support.chain.ledger_world import CYX, SOL

DAY_S = 86_400
FORMER = MemberLimits(faucet_per_key=500 * CYX, faucet_per_home=1_000 * CYX, faucet_per_day=5_000 * CYX)


def key(number):
    return bytes([number]) * 32


@pytest.mark.parametrize(("currency", "full"), [("CYX", 500 * CYX), ("SOL", 2 * SOL)])
def test_each_limit_holds_after_a_restart(currency, full):
    journal = MemoryJournal()

    def take(amount, number, home, now_s=0):
        FaucetQuota(journal, FORMER).take(currency, amount, key(number), home, now_s)

    take(full, 0, "ann")
    with pytest.raises(Refusal, match="per key, of which 0 are left"):
        take(1, 0, "ben", 9 * DAY_S)
    take(full, 1, "ann")
    with pytest.raises(Refusal, match="per home"):
        take(1, 2, "ann", 9 * DAY_S)
    for number in range(2, 10):
        take(full, number, "")  # the operator
    with pytest.raises(Refusal, match="per day"):
        take(1, 10, "cai", DAY_S - 1)
    take(full, 10, "cai", DAY_S)


def test_tiny_grants_do_not_buy_unlimited_accounts():
    quota = FaucetQuota(MemoryJournal(), FORMER)
    for number in range(20):
        quota.take("CYX", 1, key(number), "ann", 0)
    with pytest.raises(Refusal, match="per home"):
        quota.take("CYX", 1, key(20), "ann", 0)
    quota.take("CYX", 500 * CYX - 1, key(0), "ben", 0)  # nor do they use up the receiver's share


@pytest.mark.parametrize(("currency", "daily", "grants"), [("CYX", 1_000_000 * CYX, 200), ("SOL", 20 * SOL, 100)])
def test_by_default_it_refills_every_day_and_one_home_cannot_drain_it(currency, daily, grants):
    journal = MemoryJournal()
    for day in range(2):
        FaucetQuota(journal, MemberLimits()).take(currency, daily, key(0), "ann", day * DAY_S)
        quota = FaucetQuota(journal, MemberLimits())
        with pytest.raises(Refusal, match="per home and day"):
            quota.take(currency, 1, key(1), "ann", day * DAY_S)
    for number in range(grants):
        quota.take(currency, 1, key(number), "ben", 0)
    with pytest.raises(Refusal, match="per home and day"):
        quota.take(currency, 1, key(200), "ben", 0)


def test_the_stored_defaults_of_a_release_refill_and_chosen_limits_stay():
    stored = {"faucet": True, "jurors_per_address": 5, "faucet_per_key": 500 * CYX}
    stored |= {"faucet_per_address": 1_000 * CYX, "faucet_per_day": 5_000 * CYX}
    assert msgspec.convert(stored, MemberLimits).migrate() == MemberLimits(jurors_per_home=5, migrated=True)
    for chosen in ({"faucet_per_day": 6_000 * CYX}, {"migrated": True}):
        assert msgspec.convert(stored | chosen, MemberLimits).migrate().faucet_per_key == 500 * CYX


def test_a_faucet_that_is_off_gives_nothing():
    with pytest.raises(Refusal, match="no faucet"):
        FaucetQuota(MemoryJournal(), MemberLimits(faucet=False)).take("SOL", 1, key(0), "", 0)


def test_an_ipv6_network_is_one_address():
    assert address_group("2001:db8::1") == address_group("2001:db8::ffff:2") != address_group("2001:db8:0:1::1")
    assert address_group("::ffff:10.0.0.1") == "10.0.0.1"
