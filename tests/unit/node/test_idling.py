"""What a node without work reads, asks and writes, and that it still notices what concerns it."""

from dataclasses import replace
from unittest.mock import Mock

import pytest
import trio

from cyxnode.client.network.roster import ROSTER_FILE, load_roster
from cyxnode.ledger.client import ledger as ledger_client
from cyxnode.node.status.network import NetworkWatcher
from cyxnode.simulation.world.world import open_world
from support.market.node_world import PLAN, add_nodes
from support.market.observed_nodes import observed

pytestmark = pytest.mark.slow


def spy(monkeypatch, owner, name):
    monkeypatch.setattr(owner, name, Mock(wraps=getattr(owner, name)))
    return getattr(owner, name)


async def test_a_lone_provider_asks_seldom_and_meets_a_newcomer_at_once(autojump_clock, monkeypatch):
    async with open_world(PLAN) as world:
        (node,) = await add_nodes(world, 1)
        await trio.sleep(120)
        request = spy(monkeypatch, node.party.wire.transport, "request")
        await trio.sleep(100)
        assert 4 <= request.call_count <= 6
        (newcomer,) = await add_nodes(world, 1)
        await trio.sleep(3)
        assert newcomer.party.me in node.presence.alive() and node.party.me in newcomer.presence.alive()


async def test_earnings_are_read_seldom_until_the_node_has_verified(autojump_clock, monkeypatch, tmp_path):
    async with open_world(PLAN) as world, observed(world, await add_nodes(world, 1), tmp_path) as (observer,):
        await trio.sleep(130)
        read_purse = spy(monkeypatch, observer.node.party.ledger, "purse")
        await trio.sleep(240)
        assert read_purse.call_count == 2
        observer.node.party.counts["verifications_started"] += 1
        await trio.sleep(60)
        assert read_purse.call_count == 2 + 4


@pytest.mark.parametrize("providers", [1, 2])
async def test_nothing_is_written_until_the_members_change(autojump_clock, tmp_path, providers):
    async with open_world(replace(PLAN, private=True)) as world, trio.open_nursery() as nursery:
        node, *_ = await add_nodes(world, providers)
        nursery.start_soon(NetworkWatcher(tmp_path, presence=node.presence).record_members)
        await trio.sleep(70)
        stored = (tmp_path / ROSTER_FILE).read_bytes(), dict(node.party.journal.items(b""))
        await trio.sleep(130)
        assert stored == ((tmp_path / ROSTER_FILE).read_bytes(), dict(node.party.journal.items(b"")))
        await add_nodes(world, 1)
        await trio.sleep(60)
        assert len(load_roster(tmp_path).members) == providers + 1
        nursery.cancel_scope.cancel()


async def test_renewals_read_no_registry_and_are_booked_without_being_fetched(autojump_clock, monkeypatch, tmp_path):
    async with open_world(replace(PLAN, private=True)) as world:
        (node,) = await add_nodes(world, 1)
        async with observed(world, [node], tmp_path) as (observer,):
            await trio.sleep(40)
            await observer.sync.update(0)
            fees_before = (await observer.sync.earnings()).lifetime.fee_lamports
            choose_place = spy(monkeypatch, ledger_client, "choose_place")
            read_transaction = spy(monkeypatch, observer.sync.rpc, "transaction")
            await trio.sleep(120)  # A registration is renewed every 40 s.
            await observer.sync.update(0)
            assert (await observer.sync.earnings()).lifetime.fee_lamports - fees_before == 3 * 5_000
            assert choose_place.call_count == read_transaction.call_count == 0
