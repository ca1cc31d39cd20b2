"""The private chain's pinned TLS and its several addresses, over real sockets on loopback."""

from contextlib import suppress
from types import SimpleNamespace

import httpx2
import pytest
import trio

from cyxnode.common import proxies
from cyxnode.common.http_server import open_listeners, serve_asgi
from cyxnode.ledger.client import replacement, routes
from cyxnode.ledger.client.http import open_http_rpc
from cyxnode.ledger.client.routes import private_chain_url, redirect, routes_of
from cyxnode.ledger.private.access import ChainAccess
from cyxnode.ledger.private.endpoint import HTTP_LIMITS, PrivateEndpoint
from cyxnode.ledger.private.tls import load_certificate
from cyxnode.protocol.errors import ChainUnreachable, LocalError, NetworkReplaced, RpcRefused
from cyxnode.protocol.units import base58
from support.network.captive_portal import captive_portal

TOKEN = "0123456789abcdef"
GENESIS = bytes([7] * 32)


@pytest.fixture
async def start(tmp_path, nursery, monkeypatch):
    """Starts a server with the certificate of `owner`."""
    monkeypatch.setattr(routes, "_moved", {})
    monkeypatch.setattr(replacement, "_joined_genesis", {})
    monkeypatch.setattr(replacement, "_replaced_paths", set())

    async def start(owner, *, plain_http=False, token=TOKEN, chain=GENESIS):
        (tmp_path / owner).mkdir(exist_ok=True)
        tls, certificate = load_certificate(tmp_path / owner)
        calls = []
        scope = trio.CancelScope()
        listeners = await open_listeners("127.0.0.1", 0, field="port")
        stopped = trio.Event()

        def call(address, method, params):
            calls.append(method)
            return base58(GENESIS)

        async def serve():
            with scope:
                app = PrivateEndpoint(
                    call, ChainAccess({token: "a home"}), trio.lowlevel.checkpoint, plain_http=plain_http, genesis=chain
                )
                await serve_asgi(app, listeners, HTTP_LIMITS, tls)
            stopped.set()

        async def stop():
            scope.cancel()
            await stopped.wait()

        nursery.start_soon(serve)
        at = listeners[0].socket.getsockname()
        return SimpleNamespace(at=at, certificate=certificate, calls=calls, stop=stop)

    return start


def url_of(pinned, *servers):
    return private_chain_url([server.at for server in servers], TOKEN, pinned.certificate)


async def genesis(url):
    async with open_http_rpc(url) as rpc:
        return await rpc.genesis_hash()


async def test_only_the_pinned_server_is_sent_anything(start):
    true = await start("founder")
    forged = await start("forger")
    assert await genesis(url_of(true, true)) == GENESIS
    for url in (url_of(true, forged), url_of(true, forged, await start("another"))):
        with pytest.raises(ChainUnreachable, match="its TLS certificate is not the one in the invite") as raised:
            await genesis(url)
        assert TOKEN not in str(raised.value)
    assert await genesis(url_of(true, forged, true)) == GENESIS
    assert forged.calls == []


async def test_another_chains_certificate_means_another_network_until_the_own_one_answers(start):
    true = await start("founder")
    other = await start("another founder")
    gone = await start("founder")
    await gone.stop()
    for url in (url_of(true, other), url_of(true, gone, other)):
        with pytest.raises(NetworkReplaced, match="network join --switch") as raised:
            await genesis(url)
        assert str(raised.value).count("another network answers") == 1 and replacement.is_replaced(url)
    assert await genesis(url_of(true, other, true)) == GENESIS
    assert not replacement.is_replaced(url)


@pytest.mark.parametrize(("subject", "issuer"), [("portal", "portal"), ("cyxnode", "Inspecting proxy")])
async def test_a_portal_or_a_proxy_is_an_outage_and_is_sent_nothing(start, tmp_path, subject, issuer):
    true = await start("founder")
    with captive_portal(tmp_path, subject=subject, issuer=issuer) as portal:
        with pytest.raises(ChainUnreachable, match="TLS certificate is not the one") as raised:
            await genesis(url := url_of(true, portal))
        assert type(raised.value) is ChainUnreachable and not replacement.is_replaced(url)
    assert portal.handshakes == 1 and not portal.received


@pytest.mark.parametrize(
    ("chain", "error_class"), [(bytes(32), NetworkReplaced), (GENESIS, RpcRefused), (b"", RpcRefused)]
)
async def test_a_refused_token_means_another_network_only_on_another_chain(start, chain, error_class):
    server = await start("founder", token="f" * 16, chain=chain)
    replacement.expect_genesis(url := url_of(server, server), lambda _: GENESIS)
    with pytest.raises(error_class):
        await genesis(url)


async def test_an_open_client_fails_over_and_follows_a_move(start):
    first, second, third = [await start("founder") for _ in range(3)]
    async with open_http_rpc(url := url_of(first, first, second)) as rpc:
        await rpc.genesis_hash()
        await first.stop()
        assert await rpc.genesis_hash() == GENESIS
        await rpc.send(b"once")
        assert second.calls.count("sendTransaction") == 1
        await second.stop()
        redirect(url, url_of(third, third))
        assert await rpc.genesis_hash() == GENESIS
    assert third.calls == ["getGenesisHash"]
    with pytest.raises(ChainUnreachable, match=r"any of its 2 addresses: .*Connection refused; .*Connection refused"):
        await genesis(url_of(first, second, first))


async def test_the_pin_holds_through_a_proxy(start, nursery, monkeypatch):
    true = await start("founder")
    forged = await start("forger")
    tunnels = []

    async def copy(source, sink, scope):
        with suppress(trio.BrokenResourceError):
            async for data in source:
                await sink.send_all(data)
        scope.cancel()

    async def tunnel(client):
        tunnels.append(port := int((await client.receive_some()).split()[1].rpartition(b":")[2]))
        async with await trio.open_tcp_stream("127.0.0.1", port) as server, trio.open_nursery() as both:
            await client.send_all(b"HTTP/1.1 200 OK\r\n\r\n")
            both.start_soon(copy, client, server, both.cancel_scope)
            both.start_soon(copy, server, client, both.cancel_scope)

    listeners = await open_listeners("127.0.0.1", 0, field="port")
    nursery.start_soon(trio.serve_listeners, tunnel, listeners)
    proxy = f"http://127.0.0.1:{listeners[0].socket.getsockname()[1]}"
    monkeypatch.setattr(proxies, "proxy_for", lambda url: ("HTTPS_PROXY", proxy))
    assert await genesis(url_of(true, true)) == GENESIS
    with pytest.raises(NetworkReplaced, match="is not this network's server"):
        await genesis(url_of(true, forged))
    assert tunnels == [true.at[1], forged.at[1], forged.at[1]], "the certificate is read through the proxy too"
    assert forged.calls == []


@pytest.mark.parametrize(
    ("plain_http", "source", "status"), [(False, "127.0.0.2", 403), (False, "127.0.0.1", 200), (True, "127.0.0.2", 200)]
)
async def test_plain_http_is_for_old_invites_and_the_own_machine(start, plain_http, source, status):
    url = private_chain_url([(await start("founder", plain_http=plain_http)).at], TOKEN, "")
    async with httpx2.AsyncClient(transport=httpx2.AsyncHTTPTransport(local_address=source, verify=False)) as client:
        response = await client.post(url, json={"jsonrpc": "2.0", "id": 1, "method": "getGenesisHash"})
    assert response.status_code == status


def test_a_damaged_pin_is_never_dropped(tmp_path):
    url = private_chain_url([("10.0.0.1", 1), ("fd00::1", 2)], TOKEN, load_certificate(tmp_path)[1])
    assert routes_of(url).urls == (f"https://10.0.0.1:1/invite/{TOKEN}", f"https://[fd00::1]:2/invite/{TOKEN}")
    for damaged in (url[:120], url.replace("https", "http"), url + ",a@b:1", url + "99999", url + ",a:1" * 8):
        with pytest.raises(LocalError, match="rpc: "):
            routes_of(damaged)


def test_only_the_joined_url_must_serve_the_invites_chain(monkeypatch):
    joined_url = "http://127.0.0.1:1"
    monkeypatch.setattr(replacement, "_joined_genesis", {})
    monkeypatch.setattr(replacement, "_replaced_paths", set())
    replacement.expect_genesis(joined_url, lambda url: GENESIS if url == joined_url else b"")
    replacement.check_genesis(joined_url, GENESIS)
    replacement.check_genesis("http://127.0.0.1:2", bytes(32))
    with pytest.raises(NetworkReplaced, match=f"the invite names {base58(GENESIS)}"):
        replacement.check_genesis(joined_url, bytes(32))
