"""The blob store, on files and in memory. It never returns data that does not match its CID."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import pytest
import structlog.testing

from cyxnode.executor.data.mapped import bytes_of
from cyxnode.p2p.limits.transport import DISK_SPARE_BYTES, SPACE_COUNTED_BLOBS_MAX
from cyxnode.p2p.store.backends import BlobStorage, FolderStorage, MemoryStorage
from cyxnode.p2p.store.inventory import BlobInventory
from cyxnode.p2p.store.store import BlobStore, file_store
from cyxnode.protocol.envelope.cid import CHUNK_BYTES, cid_of, leaf_of
from cyxnode.protocol.errors import LocalError, RemoteError
from support.harness.clocks import ManualClock
from support.market.data_world import noise

QUOTA = 16 * CHUNK_BYTES
LATER = 10_000
DATA = noise(3 * CHUNK_BYTES + 7)
CID = cid_of(DATA)
CHUNKS = [DATA[start : start + CHUNK_BYTES] for start in range(0, len(DATA), CHUNK_BYTES)]
LEAVES = b"".join(map(leaf_of, CHUNKS))


@dataclass(slots=True)
class Home:
    """Storage that outlives the stores opened on it, as a disk outlives processes."""

    open_storage: Callable[[], BlobStorage]
    clock: ManualClock

    def store(self, quota_bytes: int = QUOTA) -> BlobStore:
        return BlobStore(self.open_storage(), quota_bytes, self.clock)


@pytest.fixture(params=["files", "memory"])
def home(request: pytest.FixtureRequest, tmp_path: Path) -> Home:
    memory = MemoryStorage()
    return Home((lambda: FolderStorage(tmp_path)) if request.param == "files" else lambda: memory, ManualClock())


async def test_ranges_are_read_across_chunks(home: Home) -> None:
    store = home.store()
    assert await store.put(DATA, until_ms=LATER) == CID
    for start, count in ((0, None), (0, 0), (5, 10), (CHUNK_BYTES - 1, 2), (CHUNK_BYTES, CHUNK_BYTES), (7, 10**9)):
        assert await store.read(CID, start, count) == DATA[start:][:count]
    assert await store.read(CID, len(DATA) + 5) == b""
    assert await store.read(cid_of(b"other")) is None


async def test_put_accepts_a_file_or_chunks_of_any_length(home: Home, tmp_path: Path) -> None:
    store = home.store()
    file = tmp_path.with_suffix(".data")
    file.write_bytes(DATA)
    assert await store.put(file, until_ms=LATER) == CID
    store.drop(CID)
    assert await store.put((DATA[start : start + 100_000] for start in range(0, len(DATA), 100_000)), until_ms=1) == CID
    with pytest.raises(LocalError, match="data"):
        await store.put(tmp_path / "nothing", until_ms=LATER)


async def test_a_blob_over_the_quota_is_refused_without_leftovers(home: Home) -> None:
    store = home.store(2 * len(DATA))
    await store.put(DATA, until_ms=LATER)
    before = home.open_storage().lengths()
    for source in (noise(len(DATA)), iter([noise(CHUNK_BYTES, seed) for seed in range(5)])):
        with pytest.raises(LocalError) as caught:
            await store.put(source, until_ms=LATER)
        assert caught.value.field == "disk" and caught.value.fix
    with pytest.raises(LocalError, match="do not fit"):
        async with store.bring(cid_of(bytes(len(DATA))), len(DATA), _leaves(bytes(len(DATA))), until_ms=LATER):
            pass
    assert home.open_storage().lengths() == before
    free_bytes = store.room()
    await store.put(noise(free_bytes, 2), until_ms=LATER)
    assert 0 <= store.room() < 64


async def test_capacity_is_limited_by_free_disk_space(home: Home, monkeypatch: pytest.MonkeyPatch) -> None:
    storage = home.open_storage()
    monkeypatch.setattr(type(storage), "free_bytes", lambda _storage: DISK_SPARE_BYTES + len(DATA))
    store = home.store()
    assert len(DATA) - 1_000 < store.room() < len(DATA)
    with pytest.raises(LocalError, match="do not fit"):
        await store.put(DATA, until_ms=LATER)


async def test_a_blob_is_kept_until_its_latest_expiry_even_across_a_restart(home: Home) -> None:
    store = home.store()
    await store.put(DATA, until_ms=100)
    await store.put(b"short", until_ms=100)
    store.keep(CID, 300)
    store.keep(CID, 200)
    home.clock.now_ms = 299
    store = home.store()
    store.room()
    assert store.size(CID) == len(DATA) and store.size(cid_of(b"short")) is None
    home.clock.now_ms = 300
    assert store.room() > QUOTA - 1_000 and store.size(CID) is None
    assert not home.open_storage().lengths()


async def test_a_cached_blob_stays_until_its_space_is_needed(home: Home) -> None:
    store = home.store(3 * len(DATA))
    free_bytes = store.room()
    first = await store.put(DATA, until_ms=100)
    second = await store.put(noise(len(DATA), 2), until_ms=50)
    for cid in (first, second):
        store.spare(cid, LATER)
    assert store.room() < free_bytes - len(DATA)
    home.clock.now_ms = 200
    store = home.store(3 * len(DATA))
    assert store.room() == free_bytes and store.size(first) == store.size(second) == len(DATA)
    await store.put(noise(len(DATA) + CHUNK_BYTES, 3), until_ms=LATER)
    assert store.size(first) == len(DATA) and store.size(second) is None
    with pytest.raises(LocalError, match="do not fit"):
        await store.put(noise(3 * len(DATA), 4), until_ms=LATER)
    assert store.size(first) == len(DATA)
    home.clock.now_ms = LATER
    store.room()
    assert not home.open_storage().lengths()


async def test_lend_returns_an_intact_blob_and_never_a_damaged_one(home: Home) -> None:
    store = home.store()
    await store.put(DATA, until_ms=LATER)
    blob = await store.lend(CID)
    assert blob is not None and bytes(bytes_of(blob)) == DATA and len(blob) == len(DATA)
    home.open_storage().write(CID, 5, b"\0\0\0")
    assert await store.lend(CID) is None


async def test_only_a_damaged_chunk_has_to_be_fetched_again(home: Home) -> None:
    store = home.store()
    await store.put(DATA, until_ms=LATER)
    home.open_storage().write(CID, CHUNK_BYTES + 5, b"\0\0\0")
    assert store.chunk(CID, 0) == CHUNKS[0]
    with structlog.testing.capture_logs() as logs:
        assert await store.read(CID) is None
    assert [entry["event"] for entry in logs] == ["blob_damaged"]
    assert store.size(CID) is None
    async with store.bring(CID, len(DATA), LEAVES, until_ms=LATER) as missing:
        assert set(missing) == {1}
        assert store.write(CID, 1, CHUNKS[1])
    assert await store.read(CID) == DATA


async def test_damaged_leaves_are_replaced(home: Home) -> None:
    await home.store().put(DATA, until_ms=LATER)
    home.open_storage().write(CID, len(DATA) + 40, b"\0\0\0")
    store = home.store()
    assert store.leaves(CID) is None and await store.read(CID) is None
    async with store.bring(CID, len(DATA), LEAVES, until_ms=LATER) as missing:
        assert not missing
    assert await store.read(CID) == DATA


async def test_a_partial_blob_survives_a_restart_and_rejects_wrong_chunks(home: Home) -> None:
    store = home.store()
    async with store.bring(CID, len(DATA), LEAVES, until_ms=LATER) as missing:
        assert set(missing) == {0, 1, 2, 3}
        assert not store.write(CID, 2, CHUNKS[1])
        assert store.write(CID, 2, CHUNKS[2])
    assert store.size(CID) is None and await store.read(CID) is None
    store = home.store()
    assert store.leaves(CID) == (len(DATA), LEAVES)
    async with store.bring(CID, len(DATA), LEAVES, until_ms=LATER) as missing:
        assert set(missing) == {0, 1, 3}
        for index in list(missing):
            store.write(CID, index, CHUNKS[index])
        assert not missing
    assert await store.read(CID) == DATA and await home.store().read(CID) == DATA


async def test_an_abandoned_download_reserves_no_space_for_missing_chunks(home: Home) -> None:
    """Otherwise a peer could fill a node's quota by announcing data that it never sends."""
    store = home.store()
    free_bytes = store.room()
    async with store.bring(CID, len(DATA), LEAVES, until_ms=LATER):
        assert store.room() < free_bytes - len(DATA)
    assert free_bytes - 1_000 < store.room() < free_bytes


async def test_leaves_of_another_blob_are_refused(home: Home) -> None:
    store = home.store()
    for size, leaves in ((len(DATA), LEAVES[:-1]), (len(DATA) + 1, LEAVES), (2**70, LEAVES), (len(DATA), LEAVES[::-1])):
        with pytest.raises(RemoteError):
            async with store.bring(CID, size, leaves, until_ms=LATER):
                pass
    assert not home.open_storage().lengths()


async def test_putting_a_blob_completes_its_running_download(home: Home) -> None:
    store = home.store()
    async with store.bring(CID, len(DATA), LEAVES, until_ms=LATER) as missing:
        store.drop(CID)
        store.write(CID, 0, CHUNKS[0])
        await store.put(DATA, until_ms=LATER)
        assert not missing and store.write(CID, 1, CHUNKS[1])
    assert await home.store().read(CID) == DATA


def test_a_restart_deletes_incomplete_blobs_but_not_foreign_files(tmp_path: Path) -> None:
    for name in ("0.new", CID, "notes.txt"):
        (tmp_path / name).write_bytes(b"x" * 500)
    file_store(tmp_path, QUOTA, ManualClock())
    assert [path.name for path in tmp_path.iterdir()] == ["notes.txt"]


async def test_an_unusable_folder_is_reported_and_a_deleted_blob_can_be_put_again(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    with pytest.raises(LocalError, match="disk"):
        file_store(tmp_path / "file", QUOTA, ManualClock())
    store = file_store(tmp_path, QUOTA, ManualClock())
    await store.put(DATA, until_ms=LATER)
    (tmp_path / CID).unlink()
    assert await store.read(CID) is None
    assert await store.put(DATA, until_ms=LATER) == CID and await store.read(CID) == DATA


def _leaves(data: bytes) -> bytes:
    return b"".join(leaf_of(data[start : start + CHUNK_BYTES]) for start in range(0, len(data), CHUNK_BYTES))


async def test_a_store_with_many_blobs_counts_its_space_seldom_and_keeps_its_quota(home, monkeypatch):
    store = home.store(100_000)
    counts = []
    free_bytes = BlobInventory.free_bytes
    monkeypatch.setattr(BlobInventory, "free_bytes", lambda self: counts.append(1) or free_bytes(self))
    for number in range(SPACE_COUNTED_BLOBS_MAX + 1):
        await store.put(b"%d" % number, until_ms=LATER)
    counts.clear()
    for number in range(50):
        await store.put(b"small %d" % number, until_ms=LATER)
    assert len(counts) < 10
    with pytest.raises(LocalError, match="do not fit"):
        for number in range(100):
            await store.put(b"%1000d" % number, until_ms=LATER)
    assert 0 <= store.unused_bytes() < 1_100
