"""Validation of DHT requests and responses, including arbitrary bytes."""

from __future__ import annotations

import warnings
from collections.abc import Callable

import pytest
from hypothesis import given
from hypothesis import strategies as st
from multiaddr import Multiaddr

from cyxnode.p2p.discovery.names import class_key
from cyxnode.p2p.limits.discovery import DHT_BUCKET_SIZE
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.errors import RemoteError
from cyxnode.protocol.limits.shared import ADDRESSES_MAX
from cyxnode.protocol.units import NodeId

with warnings.catch_warnings():
    warnings.simplefilter("ignore")
    from libp2p.kad_dht.pb.kademlia_pb2 import Message

    from cyxnode.p2p.discovery import questions as requests
    from cyxnode.p2p.discovery.gate import AdmittedRequest, DiscoveryRefusal
    from cyxnode.p2p.discovery.questions import judge, read_answer

from cyxnode.p2p.peer_id import peer_id_bytes

ME = KeyPair(b"\1" * 32).node_id
OTHER = KeyPair(b"\2" * 32).node_id
KEY = class_key(b"g" * 32, b"c" * 32)
AT = Multiaddr("/ip4/8.8.8.8/tcp/4001").to_bytes()


def raw(kind: int, key: bytes = KEY, change: Callable[[Message], object] = lambda message: None) -> bytes:
    message = requests.question(kind, key)
    change(message)
    return message.SerializeToString()


def provider(node: NodeId, *addresses: bytes) -> Callable[[Message], object]:
    return lambda message: message.providerPeers.add(id=peer_id_bytes(node), addrs=addresses)


HONEST = {
    "ping": raw(Message.PING, b""),
    "find_node": raw(Message.FIND_NODE, peer_id_bytes(OTHER)),
    "get_providers": raw(Message.GET_PROVIDERS),
    "add_provider": raw(Message.ADD_PROVIDER, KEY, provider(ME, AT)),
}


@pytest.mark.parametrize(("kind", "frame"), HONEST.items())
def test_honest_requests_pass(kind: str, frame: bytes) -> None:
    assert judge(ME, frame) == AdmittedRequest(kind, judge(ME, frame).raw)  # type: ignore[union-attr]


@pytest.mark.parametrize(
    ("cause", "frame"),
    {
        "malformed": b"\xff" * 40,
        "key of nobody": raw(Message.FIND_NODE, b""),
        "key too long": raw(Message.FIND_NODE, b"k" * 51),
        "key of no class": raw(Message.GET_PROVIDERS, b"k" * 31),
        "key to provide": raw(Message.ADD_PROVIDER, b"k" * 80, provider(ME, AT)),
        "provider is another": raw(Message.ADD_PROVIDER, KEY, provider(OTHER, AT)),
        "provider is missing": raw(Message.ADD_PROVIDER),
        "address missing": raw(Message.ADD_PROVIDER, KEY, provider(ME)),
        "address garbled": raw(Message.ADD_PROVIDER, KEY, provider(ME, b"\xff\xff", b"")),
    }.items(),
)
def test_an_invalid_request_is_refused_with_its_cause(cause: str, frame: bytes) -> None:
    assert judge(ME, frame) == DiscoveryRefusal(cause.partition(" ")[0])


def test_unneeded_fields_are_stripped_from_a_request() -> None:
    def burdened(message: Message) -> None:
        message.senderRecord = b"s" * 2_000
        message.closerPeers.add(id=b"x")
        one = message.providerPeers.add(id=peer_id_bytes(ME), signedRecord=b"s" * 2_000)
        one.addrs.extend([AT, b"\xff"] + [Multiaddr(f"/ip4/8.8.4.4/tcp/{port}").to_bytes() for port in range(1, 60)])

    admitted_request = judge(ME, raw(Message.ADD_PROVIDER, KEY, burdened))
    assert isinstance(admitted_request, AdmittedRequest)
    message = Message.FromString(admitted_request.raw)
    assert not message.HasField("senderRecord") and not message.closerPeers
    assert not message.providerPeers[0].signedRecord and len(message.providerPeers[0].addrs) == ADDRESSES_MAX
    with_providers = judge(ME, raw(Message.GET_PROVIDERS, KEY, provider(OTHER, AT)))
    assert isinstance(with_providers, AdmittedRequest) and not Message.FromString(with_providers.raw).providerPeers


@given(st.binary(max_size=400))
def test_arbitrary_request_bytes_never_raise(frame: bytes) -> None:
    verdict = judge(ME, frame)
    assert isinstance(verdict, AdmittedRequest | DiscoveryRefusal)


@given(st.sampled_from(sorted(HONEST)), st.integers(0, 300), st.binary(min_size=1, max_size=4))
def test_mutated_valid_requests_never_raise(kind: str, place: int, patch: bytes) -> None:
    frame = HONEST[kind]
    place %= len(frame)
    assert isinstance(
        judge(ME, frame[:place] + patch + frame[place + len(patch) :]), AdmittedRequest | DiscoveryRefusal
    )


def test_responses_are_truncated_and_deduplicated() -> None:
    answer = Message(type=Message.FIND_NODE)
    query = requests.question(Message.FIND_NODE, KEY)
    for number in range(100):
        answer.closerPeers.add(id=peer_id_bytes(NodeId(number.to_bytes(32, "big"))), addrs=[AT] * 50)
    response = read_answer(answer.SerializeToString(), query, "9.9.9.9")
    assert len(response.closer) == DHT_BUCKET_SIZE + 1 and len(response.closer[0].addresses) == 1
    assert read_answer(Message(type=Message.FIND_NODE).SerializeToString(), query, "").closer == ()


def test_private_addresses_are_accepted_only_from_private_hosts() -> None:
    answer = Message(type=Message.FIND_NODE)
    query = requests.question(Message.FIND_NODE, KEY)
    for address in ("/ip4/192.168.0.7/tcp/22", "/ip4/127.0.0.1/tcp/22"):
        answer.closerPeers.add(id=peer_id_bytes(OTHER), addrs=[Multiaddr(address).to_bytes()])
    assert read_answer(answer.SerializeToString(), query, "9.9.9.9").closer == ()
    assert len(read_answer(answer.SerializeToString(), query, "192.168.0.1").closer) == 1


@pytest.mark.parametrize("frame", [b"\xff" * 40, raw(Message.PING), b""])
def test_a_malformed_or_mismatched_response_raises_remote_error(frame: bytes) -> None:
    with pytest.raises(RemoteError):
        read_answer(frame, requests.question(Message.FIND_NODE, KEY), "9.9.9.9")


@given(st.binary(max_size=300))
def test_arbitrary_response_bytes_raise_only_remote_error(frame: bytes) -> None:
    for kind in (Message.FIND_NODE, Message.GET_PROVIDERS):
        try:
            read_answer(frame, requests.question(kind, KEY), "127.0.0.1")
        except RemoteError:
            continue
