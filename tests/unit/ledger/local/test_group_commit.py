"""A transaction is acknowledged only once it is on disk, and concurrent transactions share one sync."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
import trio

from cyxnode.ledger.local.chain import LocalChain
from cyxnode.ledger.local.group_commit import GroupCommit
from cyxnode.ledger.local.store import Batch, ChainStore
from cyxnode.protocol.errors import LocalError
from support.chain.ledger_world import SOL, lamports_of, make_cluster, payment, wallet

ALICE = wallet("alice").pubkey()


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LocalChain]:
    with closing(make_cluster(tmp_path)) as chain:
        yield chain


def on_disk(cluster: LocalChain) -> int:
    assert cluster.store is not None
    return sum(1 for _ in cluster.store.transactions())


async def test_pending_transactions_become_durable_in_one_sync(
    cluster: LocalChain, nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch
) -> None:
    batches: list[Batch] = []
    original_write = ChainStore.write

    def recording_write(store: ChainStore, batch: Batch) -> None:
        batches.append(batch)
        original_write(store, batch)

    monkeypatch.setattr(ChainStore, "write", recording_write)
    commit = GroupCommit(cluster.store)
    nursery.start_soon(commit.run)
    for number in range(50):
        cluster.send(payment(cluster, ALICE, SOL + number))
    assert (on_disk(cluster), len(batches)) == (0, 0)
    await commit.durable()
    assert (on_disk(cluster), len(batches)) == (50, 1)
    await commit.durable()
    assert len(batches) == 1, "nothing to write"
    nursery.cancel_scope.cancel()


async def test_a_transaction_during_a_sync_waits_for_the_next_one(
    cluster: LocalChain, nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch
) -> None:
    original_write = ChainStore.write
    entered = trio.Event()
    may_go_on = trio.Event()

    def slow(store: ChainStore, batch: Batch) -> None:
        trio.from_thread.run_sync(entered.set)
        trio.from_thread.run(may_go_on.wait)
        original_write(store, batch)

    monkeypatch.setattr(ChainStore, "write", slow)
    commit = GroupCommit(cluster.store)
    nursery.start_soon(commit.run)
    acknowledgements: list[int] = []

    async def acknowledge(number: int) -> None:
        cluster.send(payment(cluster, ALICE, SOL + number))
        await commit.durable()
        assert on_disk(cluster) > number
        acknowledgements.append(number)

    async with trio.open_nursery() as senders:
        senders.start_soon(acknowledge, 0)
        await entered.wait()
        senders.start_soon(acknowledge, 1)
        await trio.testing.wait_all_tasks_blocked()
        assert acknowledgements == []
        may_go_on.set()
    assert acknowledgements == [0, 1]
    nursery.cancel_scope.cancel()


async def test_a_failed_write_stops_the_chain_without_an_acknowledgement(
    cluster: LocalChain, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(store: ChainStore, batch: Batch) -> None:
        raise LocalError("full", field="data dir")

    monkeypatch.setattr(ChainStore, "write", full)
    commit = GroupCommit(cluster.store)
    cluster.send(payment(cluster, ALICE, SOL))
    acknowledgements: list[bool] = []

    async def acknowledge() -> None:
        await commit.durable()
        acknowledgements.append(True)

    with pytest.RaisesGroup(LocalError):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(acknowledge)
            nursery.start_soon(commit.run)
    assert acknowledgements == []


async def test_pending_writes_are_flushed_on_close(tmp_path: Path) -> None:
    cluster = make_cluster(tmp_path)
    GroupCommit(cluster.store)
    cluster.send(payment(cluster, ALICE, SOL))
    cluster.close()
    reopened = make_cluster(tmp_path)
    assert lamports_of(reopened, ALICE) == SOL and on_disk(reopened) == 1
    reopened.close()


async def test_a_chain_without_a_disk_never_waits() -> None:
    await GroupCommit(None).durable()
    await GroupCommit(None).run()
