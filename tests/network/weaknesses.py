"""A scenario: what a stranger can do to a host of py-libp2p, and which cure keeps it from harm."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from typing import Any

import trio

from cyxnode.p2p.host.host import libp2p_id
from cyxnode.p2p.patches import install as hardening
from cyxnode.p2p.transport import Libp2pTransport
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.units import NodeId

HANG_S = 120.0  # ends a scenario that hangs though its weakness is cured
WEAK_S = 4.0  # how long one may take without its cure: most weaknesses show as a wait that never ends
ECHO = "/cyx/1/echo"
_patience_s = HANG_S
SCENARIOS: dict[str, tuple[str, Callable[[], Awaitable[None]]]] = {}
Scenario = Callable[[Any, Any], Awaitable[None]]


def scenario(cure: str) -> Callable[[Scenario], Scenario]:
    """Register a scenario between a victim that serves ECHO and a connected stranger."""

    def register(run: Scenario) -> Scenario:
        async def with_hosts() -> None:
            victim, stranger = Libp2pTransport(KeyPair(b"\1" * 32)), Libp2pTransport(KeyPair(b"\2" * 32))
            victim.serve(ECHO, echo)
            async with victim.run(), stranger.run():
                await stranger.connect(victim.addresses()[0])
                await run(victim, stranger)

        SCENARIOS[run.__name__] = (cure, with_hosts)
        return run

    return register


def patience() -> float:
    """Seconds that the present scenario may wait for something."""
    return _patience_s


async def echo(_peer: NodeId, payload: bytes) -> bytes:
    return payload


async def still_serves(victim: Any, stranger: Any) -> None:
    assert await stranger.request(victim.node_id, ECHO, b"?", timeout_s=patience()) == b"?"


async def until(condition: Callable[[], object]) -> None:
    with trio.fail_after(patience()):
        while not condition():  # noqa: ASYNC110 -- any state of any object
            await trio.sleep(0.02)


async def raw_stream(stranger: Any, victim: Any, protocol: str) -> Any:
    return await stranger._host.new_stream(libp2p_id(victim.node_id), [protocol])


def link(near: Any, far: Any) -> Any:
    """The yamux connection from `near` to `far`."""
    return near._network.connections[libp2p_id(far.node_id)][0].muxed_conn


def outcome(run: Callable[[], Awaitable[None]], without: tuple[str, ...], within_s: float) -> str | None:
    """Run a scenario; the error as text, or None when it passed."""
    global _patience_s
    _patience_s = within_s

    async def bounded() -> None:
        with trio.fail_after(3 * within_s):
            await run()

    hardening.apply(without=without)
    try:
        trio.run(bounded)
    except BaseException as error:
        return repr(error)[:300]
    finally:
        hardening.revert()
        for handler in logging.getLogger().handlers[:]:
            logging.getLogger().removeHandler(handler)
    return None
