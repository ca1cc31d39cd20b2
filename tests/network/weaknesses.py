"""Registers and runs scenarios. Each is an attack on a py-libp2p host, and names the patch that prevents it."""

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

HANG_S = 120.0  # timeout for a scenario with all patches
WEAK_S = 4.0  # timeout without the patch, since most weaknesses show as a hang
ECHO = "/cyx/1/echo"
_patience_s = HANG_S
SCENARIOS: dict[str, tuple[str, Callable[[], Awaitable[None]]]] = {}
Scenario = Callable[[Any, Any], Awaitable[None]]


def scenario(patch_name: str) -> Callable[[Scenario], Scenario]:
    """Register a scenario between a victim that serves ECHO and a connected attacker."""

    def register(run: Scenario) -> Scenario:
        async def with_hosts() -> None:
            victim = Libp2pTransport(KeyPair(b"\1" * 32))
            attacker = Libp2pTransport(KeyPair(b"\2" * 32))
            victim.serve(ECHO, echo)
            async with victim.run(), attacker.run():
                await attacker.connect(victim.addresses()[0])
                await run(victim, attacker)

        SCENARIOS[run.__name__] = (patch_name, with_hosts)
        return run

    return register


def patience() -> float:
    """Seconds that the present scenario may wait for something."""
    return _patience_s


async def echo(_peer: NodeId, payload: bytes) -> bytes:
    return payload


async def still_serves(victim: Any, attacker: Any) -> None:
    assert await attacker.request(victim.node_id, ECHO, b"?", timeout_s=patience()) == b"?"


async def until(condition: Callable[[], object]) -> None:
    with trio.fail_after(patience()):
        while not condition():  # noqa: ASYNC110 -- any state of any object
            await trio.sleep(0.02)


async def raw_stream(attacker: Any, victim: Any, protocol: str) -> Any:
    return await attacker._host.new_stream(libp2p_id(victim.node_id), [protocol])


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
