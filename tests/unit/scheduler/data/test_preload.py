"""Weights that are loaded early are in the page cache and verified, and take only RAM that nothing else needs."""

from dataclasses import replace
from types import SimpleNamespace

import pytest
import trio

from cyxnode.p2p.store.backends import FolderStorage
from cyxnode.p2p.store.store import file_store
from cyxnode.protocol.envelope.cid import CHUNK_BYTES
from cyxnode.protocol.limits.data import PRELOAD_REPEAT_S, PRELOAD_VALID_S
from cyxnode.protocol.slots import DeviceSlot
from cyxnode.scheduler.data.preload import Preloader, spare_ram_bytes
from support.harness.clocks import ManualClock
from support.harness.page_cache import evict, resident_bytes

SIZE = 4 * CHUNK_BYTES
SLOT = DeviceSlot("cpu", ("cpu",), ram_mb=5, judging_mb=5)


@pytest.fixture
async def model(tmp_path, monkeypatch):
    """A stored file of four pieces. `reads` lists the CID and the index of each chunk that is read from then on."""
    monkeypatch.setattr("cyxnode.p2p.store.store.PRELOAD_PIECE_CHUNKS", 1)
    clock = ManualClock()
    store = file_store(tmp_path, 10 * SIZE, clock)
    cid = await store.put(b"w" * SIZE, until_ms=10**9)
    reads = []
    read = FolderStorage.read

    def recording_read(storage, name, start, count):
        if count == CHUNK_BYTES:
            reads.append((name, start // CHUNK_BYTES))
        return read(storage, name, start, count)

    monkeypatch.setattr(FolderStorage, "read", recording_read)
    return SimpleNamespace(clock=clock, store=store, cid=cid, reads=reads, path=tmp_path / cid, files=[(store, cid)])


async def test_a_loaded_file_is_in_ram_and_its_job_reads_only_the_last_chunk(model):
    evict(model.path)
    await Preloader(lambda: SIZE).load(model.files)
    assert resident_bytes(model.path, SIZE) > SIZE // 2  # The system may take pages back at any time.
    model.reads.clear()
    assert await model.store.lend(model.cid)
    assert model.reads == [(model.cid, 3)]


@pytest.mark.parametrize("spare_bytes", [[2 * CHUNK_BYTES] * 4, [SIZE, SIZE, 0, SIZE]], ids=["small", "taken"])
async def test_a_load_ends_with_the_spare_ram_and_the_job_verifies_the_rest(model, spare_bytes):
    await Preloader(iter(spare_bytes).__next__).load(model.files)
    assert model.reads == [(model.cid, 0), (model.cid, 1)]
    FolderStorage(model.path.parent).write(model.cid, 2 * CHUNK_BYTES, b"damage")
    assert await model.store.lend(model.cid) is None


@pytest.mark.parametrize("event", ["damage before", "damage and expiry", "deletion"])
async def test_a_bad_file_is_not_lent(model, event):
    storage = FolderStorage(model.path.parent)
    if event == "damage before":
        storage.write(model.cid, CHUNK_BYTES, b"damage")
    await Preloader(lambda: SIZE).load(model.files)
    if event == "damage and expiry":
        storage.write(model.cid, CHUNK_BYTES, b"damage")
        model.clock.now_ms += round(1_000 * PRELOAD_VALID_S)
    elif event == "deletion":
        model.path.unlink()
    assert await model.store.lend(model.cid) is None


async def test_repeated_requests_read_a_file_again_only_after_a_while(model):
    preloader = Preloader(lambda: SIZE)
    for _ in range(3):
        await preloader.load(model.files)
    assert len(model.reads) == 4
    model.clock.now_ms += round(1_000 * PRELOAD_REPEAT_S)
    await preloader.load(model.files)
    assert len(model.reads) == 8


async def test_models_load_one_at_a_time(model):
    other_cid = await model.store.put(b"o" * SIZE, until_ms=10**9)
    preloader = Preloader(lambda: SIZE)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(preloader.load, model.files)
        nursery.start_soon(preloader.load, [(model.store, other_cid)])
    assert [index for _, index in model.reads] == [0, 1, 2, 3] * 2


async def test_a_load_can_be_cancelled(model):
    def spare_bytes():
        if model.reads:
            scope.cancel()
        return SIZE

    with trio.CancelScope() as scope:
        await Preloader(spare_bytes).load(model.files)
    assert model.reads == [(model.cid, 0)]


@pytest.mark.parametrize(
    ("changes", "has_job", "spare_mb"),
    [({}, False, 5), ({}, True, 0), ({"reserved_ram_mb": 3}, True, 5), ({"host": "other"}, False, 0)],
)
def test_a_starting_job_and_a_remote_slot_leave_no_ram(changes, has_job, spare_mb):
    assert spare_ram_bytes([replace(SLOT, **changes)], lambda _: False, lambda _: has_job) == spare_mb * 10**6
