"""Which lists and vouchers a roster accepts."""

from __future__ import annotations

from itertools import count

import pytest
from msgspec.structs import replace

from cyxnode.protocol.envelope import codec
from cyxnode.protocol.errors import LocalError, RemoteError
from cyxnode.protocol.limits import members as limits
from cyxnode.protocol.members.greeting import Greeting, decode_greeting, vouch
from cyxnode.protocol.members.member_list import Home, MemberList, open_list, sign_list
from cyxnode.protocol.members.roster import Roster
from support.network.member_world import FOUNDER, GENESIS, HOME_KEYS, founder_roster, remove
from support.network.transport_world import key

NODE = key(1).node_id


def present(roster, home, node=NODE, **options):
    roster.accept_voucher(node, vouch(HOME_KEYS[home], node, FOUNDER.node_id, **options))


@pytest.mark.parametrize(("genesis", "signer"), [(bytes(32), FOUNDER), (GENESIS, HOME_KEYS["eve"])])
def test_a_list_of_another_chain_or_signer_is_refused(genesis, signer):
    with pytest.raises(RemoteError, match="not signed by"):
        open_list(sign_list(MemberList(closed=False), genesis, signer).raw, GENESIS, FOUNDER.node_id)


@pytest.mark.parametrize(
    ("home", "cause"),
    [
        (Home(name="ada", key=NODE), "same name"),
        (Home(name="new", key=NODE, keys=(HOME_KEYS["ada"].node_id,)), "same key"),
        (Home(name="\x1b[2J", key=NODE), "cannot be printed"),
    ],
)
def test_an_ambiguous_list_is_not_signed(home, cause):
    roster = founder_roster()
    with pytest.raises(LocalError, match=cause):
        roster.publish(roster.signed.content.with_home(home))


def test_the_largest_list_fits_into_a_greeting():
    keys = (number.to_bytes(32, "big") for number in count())
    homes = tuple(
        Home(
            name=chr(0x20000 + index) * limits.HOME_NAME_MAX_CHARS,
            key=next(keys),
            keys=tuple(next(keys) for _ in range(limits.KEYS_PER_HOME_MAX)),
            enrolled_at_s=2**53,
        )
        for index in range(limits.HOMES_MAX + limits.REMOVED_HOMES_MAX)
    )
    content = MemberList(closed=True, homes=homes[: limits.HOMES_MAX], removed=homes[limits.HOMES_MAX :])
    signed = sign_list(content, GENESIS, FOUNDER)
    greeting = Greeting(version=signed.version, voucher=vouch(FOUNDER, NODE, NODE), member_list=signed.raw)
    assert decode_greeting(codec.encode(greeting)) == greeting


@pytest.mark.parametrize("temporary", [True, False])
def test_a_vouched_key_belongs_to_its_home_until_that_is_removed(temporary):
    roster = founder_roster()
    present(roster, "eve", temporary=temporary)
    old_list = roster.signed
    assert roster.home_of(NODE) == "eve"
    assert roster.keys_of("eve") == {HOME_KEYS["eve"].node_id, NODE}
    assert (NODE in old_list.raw) != temporary
    remove(roster, "eve")
    roster.keep(old_list)
    present(roster, "eve", temporary=temporary)
    assert not roster.admits(NODE)


def test_only_a_listed_home_can_vouch_and_only_for_this_key_and_network():
    roster = founder_roster()
    present(roster, "ada", key(2).node_id)
    for voucher in (
        vouch(key(2), NODE, FOUNDER.node_id),
        vouch(key(3), NODE, FOUNDER.node_id),
        vouch(HOME_KEYS["ada"], key(2).node_id, FOUNDER.node_id),
        vouch(HOME_KEYS["ada"], NODE, key(3).node_id),
        replace(vouch(HOME_KEYS["ada"], NODE, FOUNDER.node_id, temporary=True), temporary=False),
    ):
        roster.accept_voucher(NODE, voucher)
        assert roster.standing(NODE, voucher) == "unlisted"


def test_no_other_home_can_bring_a_removed_key_back():
    roster = founder_roster()
    present(roster, "eve")
    remove(roster, "eve")
    present(roster, "ada")
    assert roster.standing(NODE) == "removed"


def test_a_home_with_too_many_keys_displaces_only_its_own():
    roster = founder_roster()
    present(roster, "ada", temporary=True)
    for number in range(400):
        present(roster, "eve", number.to_bytes(32, "big"))
    assert len(roster.keys_of("eve")) == 1 + limits.KEYS_PER_HOME_MAX + limits.VOUCHED_PER_HOME_MAX
    assert roster.admits(NODE)


def test_a_restored_founder_keeps_its_own_removal_when_it_adopts_a_newer_list():
    original = founder_roster()
    present(original, "ada")
    remove(original, "eve")
    restored = founder_roster()
    remove(restored, "bob")
    restored.keep(original.signed)
    assert restored.names() == ("ada",)
    assert restored.signed.version > original.signed.version


def test_only_the_founders_node_is_admitted_when_the_list_is_lost():
    roster = Roster(GENESIS, FOUNDER.node_id)
    assert roster.admits(FOUNDER.node_id)
    assert not roster.admits(NODE)
