"""The order in which a node's addresses are dialled, and their timeouts."""

from __future__ import annotations

import ipaddress

from cyxnode.p2p.addresses import PeerAddress, parse_address
from cyxnode.p2p.limits.reach import DIAL_FAR_TIMEOUT_S, DIAL_TIMEOUT_S
from cyxnode.p2p.peer_id import peer_id_text
from cyxnode.p2p.reach.dial_order import AddressRank, address_rank, dial_timeout_s, likeliest_first, own_networks
from cyxnode.protocol.envelope.identity import KeyPair

NODE, RELAY = (peer_id_text(KeyPair(bytes([number]) * 32).node_id) for number in (1, 2))
HOME = [ipaddress.ip_network("192.168.1.0/24"), ipaddress.ip_network("fd00:1::/64")]


def at(host: str) -> PeerAddress:
    network = "ip6" if ":" in host else "ip4" if host[0].isdigit() else "dns"
    return parse_address(f"/{network}/{host}/tcp/4001/p2p/{NODE}")


CIRCUIT = parse_address(f"/ip4/1.2.3.4/tcp/4001/p2p/{RELAY}/p2p-circuit/p2p/{NODE}")


def test_an_address_is_ranked_by_our_own_interfaces() -> None:
    for host in ("8.8.8.8", "2600::1", "example.org", "192.168.1.7", "fd00:1::7"):
        assert address_rank(at(host), HOME) is AddressRank.OPEN, host
    for host in ("192.168.2.7", "10.0.0.1", "100.64.0.1", "fd00:2::7", "127.0.0.1", "::1"):
        assert address_rank(at(host), HOME) is AddressRank.FAR, host
    assert address_rank(CIRCUIT, HOME) is AddressRank.RELAYED


def test_a_foreign_private_address_is_dialled_last_with_a_short_timeout() -> None:
    addresses = [at("10.0.0.1"), CIRCUIT, at("8.8.8.8"), at("192.168.1.7")]
    assert likeliest_first(addresses, HOME) == [at("8.8.8.8"), at("192.168.1.7"), CIRCUIT, at("10.0.0.1")]
    assert dial_timeout_s(at("10.0.0.1"), HOME) == DIAL_FAR_TIMEOUT_S
    assert dial_timeout_s(at("127.0.0.1"), HOME) == DIAL_TIMEOUT_S
    assert dial_timeout_s(at("8.8.8.8"), HOME) == dial_timeout_s(CIRCUIT, HOME) == DIAL_TIMEOUT_S


def test_this_machine_is_in_its_loopback_network() -> None:
    assert any(ipaddress.ip_address("127.0.0.1") in network for network in own_networks())
