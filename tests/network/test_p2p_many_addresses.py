"""A node with several known addresses is reached at the working one, however the others fail."""

from __future__ import annotations

import warnings
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
import trio
import trio.testing

from cyxnode.p2p.peer_id import peer_id_text
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.errors import PeerUnreachable
from cyxnode.protocol.units import NodeId
from support.harness.patience import HANG_S, until

with warnings.catch_warnings():
    warnings.simplefilter("ignore")
    from cyxnode.p2p.reach import dialling
    from cyxnode.p2p.transport import Libp2pTransport

pytestmark = pytest.mark.slow
ECHO = "/cyx/1/echo"


async def echo(_peer: NodeId, payload: bytes) -> bytes:
    return payload


@pytest.fixture(autouse=True)
def endless_patience(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lengthen the dial timeout, so that waiting for an unresponsive address hangs the test."""
    monkeypatch.setattr(dialling, "dial_timeout_s", lambda _address, _networks: 10 * HANG_S)


@asynccontextmanager
async def two() -> AsyncIterator[tuple[Libp2pTransport, Libp2pTransport]]:
    near, far = (Libp2pTransport(KeyPair(bytes([number]) * 32)) for number in (1, 2))
    far.serve(ECHO, echo)
    async with near.run(), far.run():
        yield near, far


@asynccontextmanager
async def silence(node: NodeId) -> AsyncIterator[str]:
    """Yield an address that accepts TCP connections and never responds."""
    with trio.socket.socket() as silent:
        await silent.bind(("127.0.0.1", 0))
        silent.listen()
        yield f"/ip4/127.0.0.1/tcp/{silent.getsockname()[1]}/p2p/{peer_id_text(node)}"


async def test_an_unresponsive_address_does_not_block_a_working_one() -> None:
    async with two() as (near, far), silence(far.node_id) as nowhere:
        near.learn(far.node_id, [nowhere, *far.addresses()])
        assert await near.request(far.node_id, ECHO, b"hello", timeout_s=HANG_S) == b"hello"


async def test_an_address_that_is_learnt_during_the_attempt_is_tried_at_once() -> None:
    async with two() as (near, far), silence(far.node_id) as nowhere, trio.open_nursery() as nursery:
        near.learn(far.node_id, [nowhere])
        nursery.start_soon(near.open_stream, far.node_id, ECHO)
        await trio.testing.wait_all_tasks_blocked()
        near.learn(far.node_id, far.addresses())
        await until(lambda: far.node_id in near.connected())


async def test_a_peer_is_unreachable_when_all_its_addresses_fail() -> None:
    async with two() as (near, far):
        gone = [f"/ip4/127.0.0.1/tcp/{port}/p2p/{peer_id_text(far.node_id)}" for port in (1, 2, 3)]
        near.learn(far.node_id, gone)
        with pytest.raises(PeerUnreachable, match="cannot be reached"):
            await near.request(far.node_id, ECHO, b"", timeout_s=HANG_S)


async def test_a_connection_in_progress_is_not_closed_as_a_duplicate(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The library lists a connection before it is established. Without a stagger delay, the dialler sees that state."""
    monkeypatch.setattr(dialling, "DIAL_STAGGER_S", 0)
    async with two() as (near, far):
        near.learn(far.node_id, far.addresses())
        assert await near.request(far.node_id, ECHO, b"hello", timeout_s=HANG_S) == b"hello"


async def test_the_short_timeout_of_a_distant_address_does_not_limit_the_handshake(monkeypatch):
    """A peer behind a slow VPN, or a busy one, accepts the connection long before the handshake ends."""
    deadlines = []
    upgrade = dialling.upgrade

    async def record_deadline(*arguments):
        deadlines.append(trio.current_effective_deadline() - trio.current_time())
        await upgrade(*arguments)

    monkeypatch.setattr(dialling, "upgrade", record_deadline)
    monkeypatch.setattr(dialling, "dial_timeout_s", lambda _address, _networks: HANG_S)
    monkeypatch.setattr(dialling, "DIAL_TIMEOUT_S", 10 * HANG_S)
    async with two() as (near, far):
        near.learn(far.node_id, far.addresses())
        await near._dialler.reach(far.node_id)
    assert deadlines[0] > HANG_S
