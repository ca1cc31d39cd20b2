"""A node does not tell strangers to join through an address that they cannot dial."""

from cyxnode.cli.node.listening import join_line
from cyxnode.p2p.peer_id import peer_id_text
from cyxnode.protocol.envelope.identity import KeyPair

PEER = peer_id_text(KeyPair(bytes(32)).node_id)
PRIVATE = f"/ip4/192.168.1.7/tcp/4002/p2p/{PEER}"
PUBLIC = f"/dns4/node.example/tcp/4002/p2p/{PEER}"


def test_a_private_address_is_offered_only_to_the_local_network():
    assert join_line([PRIVATE], "abc") == f"others on this local network join through {PRIVATE}#abc"
    assert join_line([PRIVATE, PUBLIC], "abc") == f"others join through {PUBLIC}#abc"
