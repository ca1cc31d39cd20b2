"""A worker keeps a training's result until its buyer has saved all of it, or gives it up."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, nullcontext
from dataclasses import replace
from types import SimpleNamespace

import pytest
import trio
from msgspec import structs

from cyxnode.client.requester.session import JobSession
from cyxnode.protocol.errors import LocalError
from cyxnode.scheduler.buyer.log.job_log import change_submission
from cyxnode.scheduler.wire.supervision import plain_nursery
from support.market.laptop_world import open_laptop
from support.market.node_world import sample_request


@pytest.fixture
def open_buyer(home, monkeypatch):
    monkeypatch.setattr("cyxnode.executor.program.document.decode_document", bytes)
    monkeypatch.setattr("cyxnode.executor.steps.delivery.saved_weights", lambda _, blob: bytes(blob))

    @asynccontextmanager
    async def open_context(nodes=4):
        async with open_laptop(nodes) as laptop, plain_nursery() as nursery:
            await laptop.world.open_requester(laptop.peer, lambda event: None)
            await trio.sleep(6)
            yield laptop, JobSession(laptop.peer.service, nursery, home / "requester")
            nursery.cancel_scope.cancel()

    return open_context


def training(steps=400, **terms):
    plain = sample_request(steps)
    request = replace(plain, order=structs.replace(plain.order, save_steps=150))
    return request.with_size(checkpoint_bytes=2_500).with_terms(instalment_s=30, **terms)


async def remains(laptop, session):
    """Return the number of the buyer's accounts after its bookkeeping, and whether the last worker keeps a result."""
    await session.service.funds.bookkeeper.settle_abandoned()
    return len(await laptop.accounts()), laptop.worker().node.kept_results.is_kept(laptop.job_log.job)


@pytest.mark.parametrize("event", ["none", "cancellation", "failover"])
async def test_nothing_is_released_until_the_files_are_written(autojump_clock, open_buyer, monkeypatch, event):
    def fill_disk(*_):
        raise OSError(28, "No space left on device")

    async with open_buyer(5) as (laptop, session):
        with monkeypatch.context() as patch:
            patch.setattr("cyxnode.client.requester.saved_checkpoints.deliver", fill_disk)
            name = await session.submit(training(400 if event == "none" else 1_300, replace_after_s=30))
            await trio.sleep(50)
            if event == "cancellation":
                await session.cancel(name)
            elif event == "failover":
                laptop.world.kill(laptop.worker())
            with pytest.raises(LocalError, match="No space"):
                await session.result(name)
        assert await remains(laptop, session) == (2 if event == "failover" else 1, True)
        session = JobSession(session.service, session.nursery, session.folder)
        assert (await session.result(name)).weights and 150 in session.checkpoints(name)
        assert await remains(laptop, session) == (0, False)


@pytest.mark.parametrize("way", ["discard", "delete the run"])
async def test_missing_checkpoints_stay_until_they_are_given_up(autojump_clock, open_buyer, command, monkeypatch, way):
    async def fail(*_):
        raise LocalError("the store is full")

    monkeypatch.setattr("cyxnode.scheduler.buyer.purchase.saved_states._download", fail)
    async with open_buyer() as (laptop, session):
        name = await session.submit(training())
        assert (await session.result(name)).weights
        assert await remains(laptop, session) == (1, True)
        if way == "delete the run":
            change_submission(laptop.job_log, is_deleted=True)
            assert (await remains(laptop, session))[0] == 0
            return
        calls = []  # The command's network part runs afterwards, in this test's loop.
        monkeypatch.setattr("cyxnode.cli.job.discard.trio", SimpleNamespace(run=calls.append))
        monkeypatch.setattr("cyxnode.cli.job.discard.account_for", lambda *_: None)
        monkeypatch.setattr("cyxnode.cli.job.discard.open_wire", lambda _: nullcontext(session.service.party.wire))
        monkeypatch.setattr(
            "cyxnode.client.requester.job_index.open_job_index", lambda *_: nullcontext(session.job_index)
        )
        journal = SimpleNamespace(note=laptop.peer.journal.note, close=lambda: None)
        monkeypatch.setattr("cyxnode.ledger.identity_journal.open_buyer_journal", lambda _: journal)
        with ThreadPoolExecutor(1) as pool:
            assert f"may now delete the files of {name}" in pool.submit(command, "job", "discard", name).result().out
        await calls[0]()
        assert await remains(laptop, session) == (0, False)
