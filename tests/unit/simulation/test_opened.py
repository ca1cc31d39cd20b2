"""The simulator's cache of gossip messages accepts only what a node accepts without it."""

import pytest

from cyxnode.protocol.envelope.envelope import seal
from cyxnode.protocol.envelope.gossip import PRESENCE_KINDS, TRADE_KINDS, open_bundle, pack
from cyxnode.protocol.errors import RemoteError
from cyxnode.protocol.messages.trade import NoBid, Reason
from cyxnode.simulation.world.opened import OpenedMemo
from cyxnode.simulation.world.signatures import RecordedKeyPair

GENESIS = bytes(32)


def test_a_cached_message_is_valid_only_unchanged_on_its_network_and_kind_of_topic() -> None:
    memo = OpenedMemo()
    record = seal(
        RecordedKeyPair(b"a" * 32, memo.signatures), GENESIS, NoBid(job=bytes(32), reason=Reason.BUSY, hint="")
    )
    data = pack([record])
    bundle = memo.open_bundle(data, GENESIS, TRADE_KINDS)
    assert bundle == open_bundle(data, GENESIS, TRADE_KINDS)
    assert memo.open_bundle(data, GENESIS, TRADE_KINDS) is bundle
    forged = pack([record[:-1] + bytes([record[-1] ^ 1])])
    for arguments in (forged, GENESIS, TRADE_KINDS), (data, b"g" * 32, TRADE_KINDS), (data, GENESIS, PRESENCE_KINDS):
        with pytest.raises(RemoteError):
            memo.open_bundle(*arguments)
