"""Gossip's seen-message ids and message cache are bounded by age and by size."""

from __future__ import annotations

import warnings

with warnings.catch_warnings():
    warnings.simplefilter("ignore")
    from cyxnode.p2p.patches import quiet as libp2p_quiet  # noqa: F401

# isort: split

from libp2p.pubsub.pb import rpc_pb2

from cyxnode.p2p.gossip.seen import BoundedCache, SeenIds
from cyxnode.p2p.limits.transport import GOSSIP_CACHE_MAX_BYTES, GOSSIP_SEEN_IDS_MAX, GOSSIP_SEEN_S


def test_message_ids_expire_after_twice_their_lifetime() -> None:
    now = [0.0]
    seen_ids = SeenIds(lambda: now[0])
    assert seen_ids.add(b"a")
    assert not seen_ids.add(b"a")
    now[0] = GOSSIP_SEEN_S
    seen_ids.add(b"b")
    assert seen_ids.has(b"a")
    now[0] = 2 * GOSSIP_SEEN_S
    seen_ids.add(b"c")
    assert not seen_ids.has(b"a")
    assert seen_ids.has(b"b")
    now[0] = 9 * GOSSIP_SEEN_S
    seen_ids.add(b"d")
    assert seen_ids.length() == 1


def test_a_flood_of_ids_is_bounded_and_the_newest_stay() -> None:
    seen_ids = SeenIds(lambda: 0.0)
    for number in range(2 * GOSSIP_SEEN_IDS_MAX):
        seen_ids.add(b"%d" % number)
    assert seen_ids.length() <= GOSSIP_SEEN_IDS_MAX
    assert all(seen_ids.has(b"%d" % number) for number in range(2 * GOSSIP_SEEN_IDS_MAX - 100, 2 * GOSSIP_SEEN_IDS_MAX))


def test_the_cache_is_bounded_in_bytes_and_emptied_by_heartbeats() -> None:
    cache = BoundedCache(2, 3)

    def message(number: int) -> rpc_pb2.Message:
        data = bytes(GOSSIP_CACHE_MAX_BYTES // 4)
        return rpc_pb2.Message(from_id=b"me", seqno=b"%d" % number, data=data, topicIDs=["t"])

    for number in range(6):
        cache.put(message(number))
    assert len(cache.msgs) == 4
    for _ in range(3):
        cache.shift()
    assert not cache.msgs
    cache.put(message(9))
    assert cache.window("t") == [b"me9"]
