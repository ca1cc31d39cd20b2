"""Folders, caches and unfetched results together stay within the owner's limit, and what is only cached gives way."""

from __future__ import annotations

import os
from types import SimpleNamespace

import pytest
import trio

from cyxnode.extensions.scripts.sandbox import limits
from cyxnode.extensions.scripts.sandbox.script_run import ScriptRun
from cyxnode.extensions.scripts.sandbox.storage import Storage
from cyxnode.p2p.store.inventory import SPACE_COUNTED_BLOBS_MAX, BlobInventory
from cyxnode.p2p.store.store import memory_store
from cyxnode.protocol.errors import DiskFull, RemoteError
from support.processes.script_sandbox import FOREVER_MS, HOME, ScriptNode, needs_bubblewrap

pytestmark = [needs_bubblewrap, pytest.mark.slow]
MB = 10**6


def writing(megabytes: int, path: str = "model") -> str:
    return f"import os; open({path!r}, 'wb').write(os.urandom({megabytes * MB}))"


async def test_a_kept_folder_leaves_no_room_for_an_upload_and_costs_no_cache(tmp_path) -> None:
    node = ScriptNode(tmp_path, disk_bytes=10 * MB)
    kept_job = await node.job(f"{writing(7)}; open('sparse', 'w').truncate(2 * 1024**3)")
    await kept_job.output()
    await kept_job.collect(is_final=True)
    assert kept_job.collected.lacking
    assert node.sandbox.crowding_folders([kept_job.id], MB) == {}
    assert node.sandbox.crowding_folders([kept_job.id], 4 * MB)[kept_job.id] >= 7 * MB
    with pytest.raises(DiskFull, match="no room for the script's folder"):
        await node.job(files={"data": bytes(4 * MB)})
    assert (node.folder / "caches" / HOME.hex()).exists()
    node.sandbox.discard(kept_job.id.__eq__)
    assert (await node.job(files={"data": bytes(4 * MB)})).folder.joinpath("files", "data").exists()


async def test_an_idle_cache_gives_way_to_an_upload(tmp_path) -> None:
    node = ScriptNode(tmp_path, disk_bytes=10 * MB)
    await node.output(writing(7, "/cache/model"))
    await node.job(files={"data": bytes(4 * MB)})
    assert not (node.folder / "caches" / HOME.hex()).exists()


@pytest.mark.parametrize(("is_fetched", "cause"), [(False, "disk"), (True, "exited")])
async def test_results_beyond_the_stores_quota_take_the_scripts_room_until_fetched(tmp_path, is_fetched, cause) -> None:
    node = ScriptNode(tmp_path, store_bytes=10 * MB, disk_bytes=10 * MB)
    job = await node.job(f"{writing(6)}; raise SystemExit(1)")  # A failed script is measured once more.
    cid = await node.blobs.put_result([os.urandom(17 * MB)], until_ms=FOREVER_MS)
    if is_fetched:
        node.blobs.spare(cid, FOREVER_MS)
        node.blobs.expire(cid, 0)
    assert (await job.run()).cause == cause
    assert (node.blobs.size(cid) is None) == is_fetched


async def test_a_result_does_not_count_twice_while_its_folder_is_there(tmp_path) -> None:
    node = ScriptNode(tmp_path, store_bytes=MB, disk_bytes=10 * MB)
    ended_job = await node.job(writing(6))
    job = await node.job(f"{writing(2)}; raise SystemExit(1)")
    await ended_job.output()
    await ended_job.collect(is_final=True)
    assert (await job.run()).cause == "exited"


async def test_a_trainings_unfetched_result_outlasts_an_idle_cache_and_an_upload(tmp_path, monkeypatch) -> None:
    node = ScriptNode(tmp_path)
    await node.output(writing(5, "/cache/model"))
    cache = node.folder / "caches" / HOME.hex()
    result = await node.blobs.put(os.urandom(5 * MB), until_ms=0)  # Its week is over.
    node.blobs.pin(b"kept", [result])

    def free_bytes(_: Storage) -> int:
        return 11 * MB - (node.blobs.size(result) or 0) - 5 * MB * cache.exists()

    monkeypatch.setattr(Storage, "free_bytes", free_bytes)
    await node.job(files={"data": bytes(4 * MB)})
    assert (node.blobs.size(result), cache.exists()) == (5 * MB, False)
    with pytest.raises(DiskFull):
        await node.job(files={"data": bytes(20 * MB)})
    assert node.blobs.size(result) == 5 * MB


async def test_a_lack_of_inodes_costs_no_cached_blob(tmp_path, monkeypatch) -> None:
    node = ScriptNode(tmp_path)
    cached = await node.blobs.put(os.urandom(MB), until_ms=0)
    node.blobs.spare(cached, FOREVER_MS)
    disk = os.statvfs_result((4096, 4096, 10**9, 10**9, 10**9, 10**9, 0, limits.INODES_RESERVE - 1, 0, 255))
    monkeypatch.setattr(os, "statvfs", lambda _: disk)
    with pytest.raises(DiskFull, match="no room for the script's folder"):
        await node.job(files={"data": bytes(MB)})
    assert node.blobs.size(cached) == MB


@pytest.mark.parametrize("stage", ["upload", "running"])
async def test_on_a_full_disk_only_a_fetched_result_gives_way_to_a_script(tmp_path, monkeypatch, stage) -> None:
    node = ScriptNode(tmp_path)
    unfetched, fetched = [await node.blobs.put_result([os.urandom(5 * MB)], until_ms=FOREVER_MS) for _ in range(2)]
    node.blobs.spare(fetched, FOREVER_MS)
    node.blobs.expire(fetched, 0)

    def free_bytes(_: Storage) -> int:
        used_bytes = sum(path.stat().st_size for path in node.folder.glob("jobs/*/files/model"))
        return 7 * MB - (node.blobs.size(fetched) or 0) - used_bytes

    monkeypatch.setattr(Storage, "free_bytes", free_bytes)
    if stage == "upload":
        await node.job(files={"model": bytes(4 * MB)})
    else:
        assert (await (await node.job(f"{writing(4)}; raise SystemExit(1)")).run()).cause == "exited"
    assert (node.blobs.size(fetched), node.blobs.size(unfetched)) == (None, 5 * MB)


async def test_what_a_script_writes_into_its_cache_during_a_measurement_counts_as_its_own(
    tmp_path, monkeypatch
) -> None:
    job = await ScriptNode(tmp_path, disk_bytes=5 * MB).job(f"""
        import os, time
        while not os.path.exists("measured"):
            time.sleep(0.01)
        {writing(6, "/cache/model")}
        print("written")
        time.sleep(3_600)
    """)
    measure = Storage.measure
    measurements = []
    is_judged = trio.Event()

    async def slow_measure(storage: Storage) -> dict:
        measurements.append(sizes := await measure(storage))
        (job.folder / "files" / "measured").touch()
        await job.wait_for("written")
        if len(measurements) == 3:
            is_judged.set()
        return sizes

    monkeypatch.setattr(Storage, "measure", slow_measure)
    assert (await job.run(is_judged.wait)).cause == "disk"


@pytest.mark.parametrize("disk_bytes", [None, 15 * MB])
async def test_an_upload_that_cannot_fit_the_disk_costs_no_cache(tmp_path, monkeypatch, disk_bytes) -> None:
    node = ScriptNode(tmp_path, disk_bytes=disk_bytes)
    await node.output(writing(5, "/cache/model"))
    cache = node.folder / "caches" / HOME.hex()
    cached = await node.blobs.put(os.urandom(5 * MB), until_ms=0)
    node.blobs.spare(cached, FOREVER_MS)

    def free_bytes(_: Storage) -> int:
        return 11 * MB - (node.blobs.size(cached) or 0) - 5 * MB * cache.exists()

    monkeypatch.setattr(Storage, "free_bytes", free_bytes)
    with pytest.raises(DiskFull, match="no room for the script's folder"):
        await node.job(files={"data": bytes(12 * MB)})
    assert (node.blobs.size(cached), cache.exists()) == (5 * MB, True)
    await node.job(files={"data": bytes(10 * MB)})
    assert (node.blobs.size(cached), cache.exists()) == (None, False)


async def test_many_small_results_do_not_each_count_the_whole_store_and_the_quota_still_holds(monkeypatch) -> None:
    store = memory_store(10 * MB, SimpleNamespace(unix_ms=lambda: 1_000))
    cached = await store.put(bytes(5 * MB), until_ms=0)
    store.spare(cached, FOREVER_MS)
    counts = []
    free_bytes = BlobInventory.free_bytes
    monkeypatch.setattr(BlobInventory, "free_bytes", lambda self: counts.append(1) or free_bytes(self))
    for number in range(SPACE_COUNTED_BLOBS_MAX + 200):
        await store.put_result([b"%d" % number], until_ms=FOREVER_MS)
    assert len(counts) <= SPACE_COUNTED_BLOBS_MAX + 1 and store.size(cached)
    await store.put_result([bytes(6 * MB)], until_ms=FOREVER_MS)
    assert store.size(cached) is None


def allocating(megabytes: int, path: str = "model") -> str:
    return f"import os; os.posix_fallocate(os.open({path!r}, os.O_CREAT | os.O_RDWR), 0, {megabytes * MB})"


@pytest.mark.parametrize("path", ["model", "/cache/model", "/tmp/model", "/home/job/model"])
async def test_a_script_that_exits_before_any_measurement_does_not_escape_the_limit(
    tmp_path, monkeypatch, path
) -> None:
    async def never_measure(*_) -> None:
        await trio.sleep_forever()

    monkeypatch.setattr(ScriptRun, "_watch_disk", never_measure)
    node = ScriptNode(tmp_path, store_bytes=10 * MB, disk_bytes=10 * MB)
    job = await node.job(f"open('small', 'w').close(); {allocating(40, path)}")
    script_exit = await job.run()
    assert script_exit.cause == "disk" and "--max-disk" in script_exit.detail
    assert list(await job.collect(is_final=True)) == ["small"]
    assert ("deleted, because" in job.collected.lacking) == (path != "/cache/model")
    assert sum((await Storage(node.folder).measure()).values()) < MB


async def test_a_script_beyond_its_half_keeps_the_files_that_fit_all_of_the_limit(tmp_path) -> None:
    node = ScriptNode(tmp_path, store_bytes=10 * MB, disk_bytes=10 * MB)
    job = await node.job(allocating(15))
    assert (await job.run()).cause == "disk"
    assert len((await job.collect(is_final=True))["model"]) == 15 * MB


async def test_many_small_files_count_with_the_space_that_they_take(tmp_path) -> None:
    node = ScriptNode(tmp_path, disk_bytes=2 * MB)
    with pytest.raises(RemoteError, match=r"takes 2\.5 MB, and scripts may use 2\.0 MB"):
        await node.job(files={f"{number}/file": "x" for number in range(300)})
    assert await node.output(files={f"{number}/file": "x" for number in range(200)}) == ""
    node.sandbox.discard(lambda _: True)
    job = await node.job("for number in range(1_000): open(str(number), 'w').write('x')")
    assert (await job.run()).cause == "disk"


async def test_a_log_counts_towards_the_limit(tmp_path) -> None:
    job = await ScriptNode(tmp_path, disk_bytes=2 * MB).job("while True: print('x' * 999)")
    assert (await job.run()).cause == "disk"


async def test_checkpoints_of_captured_jobs_take_room_from_caches_and_then_from_scripts(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(limits, "SHARE_POLL_S", 0.01)
    (scratch := tmp_path / "scratch").mkdir()
    node = ScriptNode(tmp_path, disk_bytes=10 * MB, checkpoints=scratch)
    await node.output(writing(6, "/cache/model"))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(node.sandbox.run_upkeep)
        (scratch / "job.checkpoints").write_bytes(os.urandom(6 * MB))
        while (node.folder / "caches" / HOME.hex()).exists():  # noqa: ASYNC110
            await trio.sleep(0.01)
        nursery.cancel_scope.cancel()
    assert await node.output(writing(2)) == ""
    node.sandbox.discard(lambda _: True)
    assert (await (await node.job(writing(6))).run()).cause == "disk"
