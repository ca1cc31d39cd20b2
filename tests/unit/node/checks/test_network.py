"""Tests the doctor's chain and peer checks on a simulated network, provoking each failure."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import replace
from typing import Any

import pytest
import trio

from cyxnode.ledger.contracts.layout import LOCAL_PROGRAM_ID
from cyxnode.ledger.server.direct import DirectRpc
from cyxnode.ledger.wallet.faucet import request_airdrop, request_tokens
from cyxnode.node.checks.checkup import Check, CheckResult, Level, run_checks
from cyxnode.node.checks.limits import RPC_SLOW_S
from cyxnode.node.checks.network import ChainChecks, PeerChecks
from cyxnode.p2p.memory.transport import MemoryTransport
from cyxnode.protocol.contract.instructions import CheckIn, Deposit, Stake
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.errors import ChainUnreachable
from cyxnode.protocol.limits.shared import CLOCK_SKEW_MS, MICRO
from cyxnode.protocol.ports.transport import Transport
from cyxnode.protocol.units import Lamports, MicroCyx, NodeId
from cyxnode.scheduler.worker.bidding import offers
from cyxnode.simulation.world.clock import VirtualClock
from cyxnode.simulation.world.world import World, open_world
from support.chain.ledger_world import SOL
from support.market.node_world import PLAN, POOL, add_nodes

OK = Level.OK
WARNING = Level.WARNING
FAILURE = Level.FAILURE
pytestmark = pytest.mark.slow


class Slow:
    """An RPC server that responds slowly."""

    def __init__(self, rpc: DirectRpc) -> None:
        self._rpc = rpc

    def __getattr__(self, name: str) -> Any:
        return getattr(self._rpc, name)

    async def time(self) -> Any:
        await trio.sleep(2 * RPC_SLOW_S)
        return await self._rpc.time()


def chain_checks(world: World, node: NodeId | None = None, *, skew_ms: int = 0, rpc: Any = None) -> ChainChecks:
    @asynccontextmanager
    async def open_rpc() -> AsyncIterator[Any]:
        yield rpc or DirectRpc(world.cluster)

    return ChainChecks(open_rpc, LOCAL_PROGRAM_ID, VirtualClock(skew_ms), node)


def levels(found: Sequence[CheckResult]) -> list[Level]:
    for one in found:
        assert bool(one.fix) == (one.level is not OK) and "\n" not in one.text + one.fix
    return [one.level for one in found]


async def test_healthy_slow_and_unreachable_chains_are_reported(autojump_clock: object) -> None:
    @asynccontextmanager
    async def nobody() -> AsyncIterator[Any]:
        raise ChainUnreachable("the RPC server is away")
        yield

    async with open_world(PLAN) as world:
        await trio.sleep(1)
        checks = chain_checks(world)
        assert levels(await checks.rpc()) == levels(await checks.genesis()) == levels(await checks.time()) == [OK]
        assert levels(await chain_checks(world, rpc=Slow(DirectRpc(world.cluster))).rpc()) == [WARNING]
        checks = replace(checks, open_rpc=nobody, node=world.new_peer("somebody").node_id)
        check_list = [Check("rpc", checks.rpc), Check("genesis", checks.genesis), Check("wallet", checks.wallet)]
        found = await run_checks(check_list)
        assert levels([one for _, one in found]) == [FAILURE] * 3 and found[0][1].text == "the RPC server is away"
        assert levels(await checks.code()) == [WARNING]


async def test_other_code_in_the_escrow_program_is_a_warning(autojump_clock: object) -> None:
    class ChangedCode(DirectRpc):
        async def get_accounts(self, addresses: Sequence[bytes]) -> list[Any]:
            program, code = await super().get_accounts(addresses)
            return [program, replace(code, data=code.data + b"\1")]

    async with open_world(PLAN) as world:
        (current,) = await chain_checks(world).code()
        (unknown,) = await chain_checks(world, rpc=ChangedCode(world.cluster)).code()
        (absent,) = await replace(chain_checks(world), program=bytes(range(32))).code()
    assert levels([current, unknown, absent]) == [OK, WARNING, WARNING]
    assert "this release's code" in current.text and "unknown code" in unknown.text and "--upgrade" in unknown.fix


async def test_another_clusters_genesis_hash_is_a_failure(autojump_clock: object) -> None:
    class Elsewhere(DirectRpc):
        async def genesis_hash(self) -> bytes:
            return bytes(32)

    async with open_world(PLAN) as world:
        (found,) = await chain_checks(world, rpc=Elsewhere(world.cluster)).genesis()
        assert levels([found]) == [FAILURE] and "--rpc" in found.fix


@pytest.mark.parametrize(
    ("skew_ms", "level"),
    [(0, OK), (CLOCK_SKEW_MS // 2, WARNING), (-CLOCK_SKEW_MS // 2, WARNING), (2 * CLOCK_SKEW_MS, WARNING)],
)
async def test_the_clock_of_the_chain_alone_is_at_most_a_warning(
    autojump_clock: object, skew_ms: int, level: Level
) -> None:
    async with open_world(PLAN) as world:
        await trio.sleep(1)
        (found,) = await chain_checks(world, skew_ms=skew_ms).time()
        assert levels([found]) == [level]
        assert ("ahead of" in found.text) == (skew_ms > 0) or skew_ms == 0


async def test_the_wallet_check_covers_missing_funds_and_locked_stake(autojump_clock: object) -> None:
    async with open_world(PLAN) as world:
        key = KeyPair(b"k" * 32)
        rpc = DirectRpc(world.cluster)
        checks = chain_checks(world, key.node_id)
        assert levels(await chain_checks(world).wallet()) == [OK]  # A buyer needs no stake.
        assert levels(await checks.wallet()) == [FAILURE, FAILURE]
        await request_airdrop(rpc, key.node_id, 1_000_000)
        await request_tokens(rpc, key.node_id, 300 * MICRO)
        poor = await checks.wallet()
        assert levels(poor) == [WARNING, WARNING] and "cyxnode up" in poor[1].fix
        await request_airdrop(rpc, key.node_id, SOL)
        ledger = world.ledger(key)
        await ledger.submit(Deposit(MicroCyx(300 * MICRO), Lamports(0)), Stake(300 * MICRO))
        assert levels(await checks.wallet()) == [OK, OK]
        places = (await ledger.config()).place_stake
        await ledger.submit(Stake(places - 300 * MICRO), CheckIn(POOL, 64_000))
        bound = await checks.wallet()
        assert levels(bound) == [OK, WARNING] and "cyxnode wallet stake" in bound[1].fix


def peer_checks(world: World, *addresses: str, skew_ms: int = 0) -> PeerChecks:
    @asynccontextmanager
    async def open_transport(key: KeyPair) -> AsyncIterator[Transport]:
        async with MemoryTransport(world.network, key.node_id).run() as transport:
            yield transport

    @asynccontextmanager
    async def genesis() -> AsyncIterator[bytes]:
        yield world.cluster.genesis_hash

    source: Callable[[], AbstractAsyncContextManager[bytes]] = genesis
    return PeerChecks(open_transport, VirtualClock(skew_ms), source, lambda: addresses)


async def test_reachable_and_unreachable_peers_are_reported(autojump_clock: object) -> None:
    async with open_world(PLAN) as world:
        nodes = await add_nodes(world, 2)
        await trio.sleep(30)
        one, other = (node.party.wire.transport.addresses()[0] for node in nodes)
        found = await peer_checks(world, *world.bootstrap, one).peers()
        assert levels(found) == [OK, OK, OK] and "knows 2 nodes" in found[0].text and "version" in found[1].text
        world.kill(world.peers[1])
        found = await peer_checks(world, one, other).peers()
        assert levels(found) == [OK, WARNING, OK] and "does not answer" in found[1].text
        assert levels(await peer_checks(world, other).peers()) == [WARNING, FAILURE]
        assert levels(await peer_checks(world).peers()) == [WARNING]


async def test_a_peer_of_another_network_does_not_answer(autojump_clock: object) -> None:
    async with open_world(PLAN) as world:
        world.cluster.genesis_hash = bytes(32)  # type: ignore[misc]
        assert levels(await peer_checks(world, *world.bootstrap).peers()) == [WARNING, FAILURE]


@pytest.mark.parametrize(("skew_ms", "level"), [(-25_000, WARNING), (3 * CLOCK_SKEW_MS, FAILURE)])
async def test_clock_skew_is_measured_against_peers(autojump_clock: object, skew_ms: int, level: Level) -> None:
    async with open_world(PLAN) as world:
        nodes = await add_nodes(world, 3)
        await trio.sleep(10)
        addresses = [node.party.wire.transport.addresses()[0] for node in nodes]
        assert levels(await peer_checks(world, *addresses, skew_ms=skew_ms).peers())[-1] is level


async def test_a_peer_of_another_version_is_a_warning(autojump_clock: object, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(offers, "__version__", "0.0.9")
    async with open_world(PLAN) as world:
        (node,) = await add_nodes(world, 1)
        found = await peer_checks(world, *node.party.wire.transport.addresses()).peers()
        assert levels(found)[0] is WARNING and "version 0.0.9" in found[0].text
        assert FAILURE not in levels(found), "it has answered"


@pytest.mark.parametrize(
    ("ahead_of_peers_s", "ahead_of_chain_s", "expected"),
    [(0, 300, []), (300, 0, [WARNING]), (300, 300, [FAILURE]), (-300, -300, [FAILURE]), (90, 90, [FAILURE])],
)
async def test_a_clock_fails_if_both_providers_and_chain_disagree_with_it(
    autojump_clock, ahead_of_peers_s, ahead_of_chain_s, expected
):
    async with open_world(PLAN) as world:
        await add_nodes(world, 1)
        await trio.sleep(70)
        checks = peer_checks(world, *world.bootstrap, skew_ms=1000 * ahead_of_peers_s)
        checks = replace(checks, chain=chain_checks(world, skew_ms=1000 * ahead_of_chain_s))
        assert levels(await checks.peers()) == [OK, *expected]


async def test_a_closed_network_corrects_for_the_clock_and_a_providers_is_named(autojump_clock):
    async with open_world(PLAN) as world:
        await add_nodes(world, 1)
        await trio.sleep(70)
        checks = replace(peer_checks(world, *world.bootstrap, skew_ms=10_800_000), has_list=lambda: True)
        _, ours = await replace(checks, chain=chain_checks(world, skew_ms=10_800_000)).peers()
        _, theirs = await replace(checks, chain=chain_checks(world)).peers()
    assert (ours.level, ours.text) == (WARNING, "this clock is 3.0 h ahead of the peers'; cyxnode corrects for it")
    assert theirs.level is WARNING and "is about 3.0 h behind ours" in theirs.text


async def test_a_network_partition_is_a_warning(autojump_clock: object) -> None:
    async with open_world(PLAN) as world:
        nodes = await add_nodes(world, 6)
        await trio.sleep(60)
        addresses = [node.party.wire.transport.addresses()[0] for node in nodes]
        found = await peer_checks(world, *world.bootstrap, *addresses).peers()
        assert levels(found) == [OK] * 8 and not any("partition" in one.text for one in found)
        world.network.partition([[node.party.me for node in nodes[::2]]])
        await trio.sleep(45)
        world.network.heal()
        found = await peer_checks(world, *addresses).peers()
        assert levels(found)[-1] is WARNING and "3 agree and 3 agree on the membership" in found[-1].text
