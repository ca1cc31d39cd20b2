"""Tests our RPC client against endpoints that are down, silent, behind, not a chain, or refusing requests."""

from __future__ import annotations

import socket

import pytest
import trio
from solders.system_program import TransferParams, transfer

from cyxnode.ledger.client.http import open_http_rpc
from cyxnode.ledger.client.ledger import LedgerClient
from cyxnode.ledger.client.rpc import Blockhash, TransactionFault
from cyxnode.ledger.client.sender import sign
from cyxnode.ledger.contracts.layout import LOCAL_PROGRAM_ID
from cyxnode.ledger.limits import CHAIN_REQUEST_TIMEOUT_S
from cyxnode.protocol.contract.instructions import Stake
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.errors import ChainUnreachable, LocalError
from support.chain.ledger_world import SOL, wallet
from support.harness.patience import HANG_S

ALICE = wallet("alice")
BOB = wallet("bob").pubkey()


@pytest.fixture(autouse=True)
def own_budget_folder(tmp_path, monkeypatch) -> None:
    """A 429 is remembered for its port, which another test may get."""
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))


async def test_a_proxy_of_the_environment_is_not_used_for_this_machine(
    url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HTTP_PROXY", "http://127.0.0.1:9")
    monkeypatch.delenv("NO_PROXY", raising=False)
    async with open_http_rpc(url) as rpc:
        assert (await rpc.time()).slot > 0


async def test_a_chain_that_is_down_is_unreachable_at_once() -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        port = closed.getsockname()[1]
    async with open_http_rpc(f"http://127.0.0.1:{port}") as rpc:
        ledger = LedgerClient(rpc, KeyPair(bytes(32)), LOCAL_PROGRAM_ID)
        with trio.fail_after(HANG_S):
            with pytest.raises(ChainUnreachable, match=f"127.0.0.1:{port} did not answer"):
                await ledger.slot()
            with pytest.raises(ChainUnreachable):
                await ledger.submit(Stake(1))


async def test_a_chain_that_is_silent_is_unreachable_within_the_bound(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("cyxnode.ledger.client.caller.CHAIN_REQUEST_TIMEOUT_S", 0.05)
    assert CHAIN_REQUEST_TIMEOUT_S <= 15
    with socket.socket() as silent:
        silent.bind(("127.0.0.1", 0))
        silent.listen()
        async with open_http_rpc(f"http://127.0.0.1:{silent.getsockname()[1]}") as rpc:
            with trio.fail_after(HANG_S), pytest.raises(ChainUnreachable, match=r"no answer|did not answer"):
                await rpc.time()


@pytest.mark.parametrize(
    ("answer", "charset"),
    [
        ("hello", "utf-8"),
        ('{"error": {"code": "many"}}', "utf-8"),
        ('{"result": "+2AA-"}', "utf-7"),
        ('{"result": {}}', "rot13"),
        ('{"result": {}}', "hex"),
    ],
)
async def test_something_else_on_the_port_is_unreachable(nursery: trio.Nursery, answer: str, charset: str) -> None:
    async def babble(stream: trio.SocketStream) -> None:
        await stream.receive_some(65536)
        head = f"HTTP/1.1 200 OK\r\ncontent-type: a/b; charset={charset}\r\ncontent-length: {len(answer)}\r\n\r\n"
        await stream.send_all((head + answer).encode())
        await stream.aclose()

    listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
    nursery.start_soon(trio.serve_listeners, babble, listeners)
    async with open_http_rpc(f"http://127.0.0.1:{listeners[0].socket.getsockname()[1]}") as rpc:
        with pytest.raises(ChainUnreachable, match="is not Solana JSON-RPC"):
            await rpc.time()
    nursery.cancel_scope.cancel()


async def test_a_lagging_server_is_reported_as_unreachable(url: str) -> None:
    async with open_http_rpc(url) as rpc:
        latest = await rpc.latest_blockhash()
        assert await rpc.blockhash_expired(latest) is None
        assert await rpc.blockhash_expired(Blockhash(bytes(32), latest.slot)) is not None
        ahead = latest.slot + 10_000
        for question in (
            rpc.blockhash_expired(Blockhash(latest.value, ahead)),
            rpc.status("1" * 64, since_slot=ahead),
            rpc.send(bytes(200), since_slot=ahead),
        ):
            with pytest.raises(ChainUnreachable, match="is behind"):
                await question


async def test_a_fault_of_the_preflight_keeps_error_and_logs(url: str) -> None:
    async with open_http_rpc(url) as rpc:
        await rpc.request_airdrop(bytes(ALICE.pubkey()), SOL)
        gift = TransferParams(from_pubkey=ALICE.pubkey(), to_pubkey=BOB, lamports=5 * SOL)
        raw = sign([transfer(gift)], [ALICE], (await rpc.latest_blockhash()).value)
        with pytest.raises(TransactionFault) as caught:
            await rpc.send(raw)
        assert caught.value.error == {"InstructionError": [0, {"Custom": 1}]} and caught.value.logs
        simulated = await rpc.simulate(raw)
        assert (simulated.error, simulated.units > 0) == (caught.value.error, True)
        assert await rpc.prioritization_fees([bytes(BOB)]) == [0]


@pytest.mark.parametrize(
    ("answer", "text"),
    [
        (
            b"HTTP/1.1 429 Slow Down\r\nretry-after: 3600\r\ncontent-length: 0\r\n\r\n",
            "HTTP 429: its rate limit was exceeded",
        ),
        (b"HTTP/1.1 403 Forbidden\r\ncontent-length: 0\r\n\r\n", "HTTP 403: access is denied"),
        (b"HTTP/1.1 502 Bad Gateway\r\ncontent-length: 0\r\n\r\n", "HTTP 502"),
    ],
)
async def test_a_providers_refusal_is_explained_without_the_api_key(
    nursery: trio.Nursery, answer: bytes, text: str
) -> None:
    async def refuse(stream: trio.SocketStream) -> None:
        await stream.receive_some(65536)
        await stream.send_all(answer)

    listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
    nursery.start_soon(trio.serve_listeners, refuse, listeners)
    port = listeners[0].socket.getsockname()[1]
    async with open_http_rpc(f"http://user:secret@127.0.0.1:{port}/secret?api-key=secret") as rpc:
        with pytest.raises(ChainUnreachable) as caught:
            await rpc.time()
    assert text in str(caught.value) and f"http://127.0.0.1:{port}" in str(caught.value)
    assert "secret" not in str(caught.value)
    nursery.cancel_scope.cancel()


@pytest.mark.parametrize("bad", ["", "127.0.0.1:8899", "ftp://x", "http://", "http://[::1", "http://x:99999"])
async def test_a_bad_url_is_a_local_error(bad: str) -> None:
    with pytest.raises(LocalError, match="rpc: "):
        async with open_http_rpc(bad):
            pass
