"""The options that a provider needs in a container: --public-address and --sandbox landlock."""

import pytest

from cyxnode.executor.sandbox import landlock
from cyxnode.executor.sandbox.sandbox import choose_sandbox
from cyxnode.node.reachability import forward_port, parse_public_address
from cyxnode.p2p.transport import Libp2pTransport
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.errors import LocalError
from support.harness.command_line import refused


@pytest.mark.parametrize("text", ["4002", ":4002", "0.0.0.0:1", "1.2.3:4", "a.test:0", "a/b:1", "a." * 120 + "test:1"])
def test_a_public_address_must_be_dialable(command, text):
    refused(command("up", "--public-address", text), "public-address")


async def test_the_public_address_is_advertised_before_the_local_one():
    prefixes = {"192.0.2.7": "/ip4/192.0.2.7", "[2001:db8::7]": "/ip6/2001:db8::7", "gpu.test": "/dns4/gpu.test"}
    async with Libp2pTransport(KeyPair.generate()).run() as transport:
        for host, prefix in prefixes.items():
            public_address = parse_public_address(f"{host}:40123")
            async with forward_port(transport, ("127.0.0.1", transport.port), False, print, public_address):
                mapped_address, local_address = transport.addresses()
                assert mapped_address.startswith(f"{prefix}/tcp/40123/")
                assert local_address.startswith("/ip4/127.0.0.1/")
        with pytest.raises(LocalError, match="--listen"):
            async with forward_port(transport, ("127.0.0.1", 0), False, print, public_address):
                pass


def test_landlock_is_required_when_it_is_chosen(monkeypatch):
    monkeypatch.setattr(landlock, "version", lambda: 1)
    assert choose_sandbox("landlock") == "none"
    monkeypatch.setattr(landlock, "version", lambda: 0)
    with pytest.raises(LocalError, match="has no Landlock"):
        choose_sandbox("landlock")
