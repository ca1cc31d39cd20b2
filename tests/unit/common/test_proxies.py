"""Proxy variables: the one that applies is used, this machine is never proxied, and a bad one is a clear error."""

from __future__ import annotations

import os
import sys

import httpx2
import pytest
import trio

from cyxnode.common.proxies import AsyncRoutedTransport, proxy_for, route_hugging_face
from cyxnode.ledger.client.http import open_http_rpc
from cyxnode.protocol.errors import ChainUnreachable, LocalError

SOCKS = "socks5://me:password@127.0.0.1:1"


@pytest.fixture(autouse=True)
def environment(monkeypatch, tmp_path):
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)
    monkeypatch.setitem(sys.modules, "socksio", None)
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))


@pytest.fixture
async def server(nursery):
    """A server that answers HTTP 502, as (its URL, the first lines of its requests)."""
    lines = []

    async def answer(stream):
        lines.append((await stream.receive_some()).split(b"\r\n")[0].decode())
        await stream.send_all(b"HTTP/1.1 502 No\r\ncontent-length: 0\r\nconnection: close\r\n\r\n")
        await trio.sleep_forever()

    listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
    nursery.start_soon(trio.serve_listeners, answer, listeners)
    return f"http://127.0.0.1:{listeners[0].socket.getsockname()[1]}", lines


@pytest.mark.parametrize("host", ["127.0.0.1", "127.8.0.1", "LOCALHOST", "chain.localhost", "[::1]", "0.0.0.0"])
def test_this_machine_is_never_proxied(host, monkeypatch):
    for name in ("ALL_PROXY", "http_proxy"):
        monkeypatch.setenv(name, SOCKS)
    assert proxy_for(f"http://{host}:8899") is None


def test_the_variable_of_the_scheme_wins_and_no_proxy_holds(monkeypatch):
    monkeypatch.setenv("ALL_PROXY", SOCKS)
    monkeypatch.setenv("https_proxy", "127.0.0.1:3128")
    monkeypatch.setenv("NO_PROXY", ".corp.invalid,::1,fd00::/8")
    assert proxy_for("https://rpc.invalid/key") == ("HTTPS_PROXY", "http://127.0.0.1:3128")
    assert proxy_for("http://rpc.invalid") == ("ALL_PROXY", SOCKS)
    assert proxy_for("https://me@rpc.corp.invalid:8899") is None


@pytest.mark.parametrize("value", [SOCKS, "socks4://me:password@x:1", "ftp://x", "http://[::1", "http://x:port", "://"])
async def test_a_proxy_that_cannot_be_used_is_a_clear_error_and_spares_loopback(value, server, monkeypatch):
    monkeypatch.setenv("ALL_PROXY", value)
    with pytest.raises(LocalError, match=r"ALL_PROXY: .*fix: .*NO_PROXY") as caught:
        async with open_http_rpc("http://rpc.invalid"):
            pass
    assert "password" not in str(caught.value)
    async with open_http_rpc(server[0]) as rpc, httpx2.AsyncClient(transport=AsyncRoutedTransport()) as client:
        with pytest.raises(ChainUnreachable, match="HTTP 502"):
            await rpc.genesis_hash()
        assert (await client.get(server[0])).status_code == 502


async def test_a_remote_endpoint_is_reached_through_the_proxy(server, monkeypatch):
    monkeypatch.setenv("HTTP_PROXY", server[0])
    monkeypatch.setenv("ALL_PROXY", SOCKS)
    async with open_http_rpc("http://rpc.invalid") as rpc:
        with pytest.raises(ChainUnreachable, match="HTTP 502"):
            await rpc.genesis_hash()
    assert server[1] == ["POST http://rpc.invalid/ HTTP/1.1"]


async def test_huggingface_hub_follows_the_same_rules(server, monkeypatch):
    hub = pytest.importorskip("huggingface_hub.utils._http")
    monkeypatch.setattr(hub, "_GLOBAL_CLIENT_FACTORY", hub.default_client_factory)
    monkeypatch.setattr(hub, "_GLOBAL_CLIENT", None)
    monkeypatch.setenv("ALL_PROXY", SOCKS)
    route_hugging_face()
    with hub.get_session() as session:
        assert (await trio.to_thread.run_sync(session.get, server[0])).status_code == 502
        with pytest.raises(LocalError, match=r"ALL_PROXY: .*pip install socksio"):
            session.get("https://hub.invalid")
