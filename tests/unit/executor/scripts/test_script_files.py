"""A job's files on their way in and out, and the deletion of what a script leaves behind."""

from __future__ import annotations

import io
import os
import tarfile
import time

import pytest
import trio
from msgspec.structs import replace

from cyxnode.client.world import SystemClock
from cyxnode.executor.scripts import limits
from cyxnode.executor.scripts.storage import Storage
from cyxnode.p2p.store.backends import MemoryStorage
from cyxnode.p2p.store.store import BlobStore
from cyxnode.protocol.errors import DiskFull, ExecutionFailed, RemoteError
from cyxnode.protocol.limits import scripts as script_limits
from cyxnode.protocol.scripts import Manifest
from cyxnode.protocol.units import JobId
from support.processes.script_sandbox import FOREVER_MS, HOME, ScriptNode, needs_bubblewrap

pytestmark = [needs_bubblewrap, pytest.mark.slow, pytest.mark.ordinary_account]


async def wait_for_empty_trash(node: ScriptNode) -> None:
    while any(node.folder.glob("trash/*")):  # noqa: ASYNC110
        await trio.sleep(0.01)


async def test_the_result_holds_what_is_new_or_changed(tmp_path) -> None:
    script = """
        import helper, os, shutil, venv
        times = os.stat("edited")
        open("edited", "w").write("new")
        os.utime("edited", ns=(times.st_atime_ns, times.st_mtime_ns))
        open("rewritten", "w").write("old")
        os.makedirs("out/deep")
        shutil.copy("data/large", "out/deep/copy")
        open("empty", "w").close()
        venv.create("env", symlinks=True)
    """
    large = os.urandom(2_500_000)
    job = await ScriptNode(tmp_path).job(
        script, {"helper.py": "", "edited": "old", "rewritten": "old", "data/large": large}
    )
    await job.output()
    assert await job.collect() == {"edited": b"new", "empty": b"", "out/deep/copy": large}
    assert job.log == "cyxnode: Left out of the result (a Python environment): 'env'\n"


@pytest.mark.ordinary_account(also_as_root=True)
async def test_no_link_leads_to_the_nodes_key_and_no_file_is_hidden(tmp_path) -> None:
    (tmp_path / "node.key").write_text("key")
    job = await ScriptNode(tmp_path).job(f"""
        import os
        os.symlink({str(tmp_path / "node.key")!r}, "key")
        os.symlink("../../../..", "home")
        os.mkfifo("pipe")
        open("sparse", "w").truncate(10**12)
        os.mkdir("locked")
        open("locked/model", "w").write("weights")
        for path in ("locked/model", "locked", "."):
            os.chmod(path, 0)
    """)
    await job.output()
    assert await job.collect() == {"locked/model": b"weights"}
    assert "(a link, or not a regular file): 'home', 'key', 'pipe'" in job.log
    assert "large file): 'sparse'" in job.log


async def test_odd_names_and_surplus_files_arrive_in_an_archive(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(script_limits, "RESULT_FILES_MAX", 3)
    odd_names = [
        "a long\nname on two lines",
        "a long\\name from Windows",
        "a long name in Latin-1: \udcff",
        "/".join(["d" * 200] * 6),
    ]
    job = await ScriptNode(tmp_path).job(f"""
        import os
        for path in {["model", "more-files.tar", "samples/1", "samples/2", *odd_names]}:
            os.makedirs(os.path.dirname(path) or ".", exist_ok=True)
            open(path, "wb").write(os.fsencode(path))
    """)
    await job.output()
    files = await job.collect()
    assert (files.pop("model"), files.pop("more-files.tar")) == (b"model", b"more-files.tar")
    ((name, content),) = files.items()
    with tarfile.open(fileobj=io.BytesIO(content)) as archive:
        archived_files = {member.name: archive.extractfile(member).read() for member in archive}
    assert archived_files == {path: os.fsencode(path) for path in ("samples/1", "samples/2", *odd_names)}
    assert f"{name} holds 6 of the files" in job.log


async def test_files_are_collected_while_the_script_runs_and_survive_a_restart(tmp_path) -> None:
    script = """
        import os, time
        if os.environ["CYXNODE_RESTARTS"] == "0":
            open("checkpoint", "w").write("step 7")
            print("ready")
            time.sleep(3_600)
        print(open("checkpoint").read(), os.environ["TOKEN"])
    """
    job = await ScriptNode(tmp_path).job(script)
    job.node.sandbox.keep_secrets(job.id, {"TOKEN": "buyers"})

    async def check_files() -> None:
        await job.wait_for("ready\n")
        assert await job.collect() == {"checkpoint": b"step 7"}

    assert (await job.run(check_files)).cause == "stopped"
    job.node = ScriptNode(tmp_path)
    await job.node.sandbox.unpack(job.id, job.manifest, job.node.blobs)
    assert await job.output(restarts=1) == "ready\nstep 7 buyers\n"


async def test_a_file_that_can_never_be_stored_is_named_and_one_that_could_is_awaited(tmp_path) -> None:
    node = ScriptNode(tmp_path)
    job = await node.job("import os; open('small', 'w').close(); open('large', 'wb').write(os.urandom(2_000_000))")
    await job.output()
    node.blobs = BlobStore(MemoryStorage(), 3_000_000, SystemClock())
    await node.blobs.put(bytes(2_000_000), until_ms=FOREVER_MS)
    with pytest.raises(DiskFull):
        await job.collect()
    node.blobs = BlobStore(MemoryStorage(), 1_000_000, SystemClock())
    assert await job.collect() == {"small": b""}
    assert "no room for its 2.0 MB): 'large'" in job.log


async def test_a_bad_manifest_leaves_no_folder_to_run_in(tmp_path) -> None:
    node = ScriptNode(tmp_path, disk_bytes=10**6)
    (entry,) = (await node.job("print()")).manifest.files
    job = JobId(bytes(32))
    for changes, error_type, text in [
        ({"offset": 1}, RemoteError, "lacks the file 'main.py'"),
        ({"path": "x" * 300}, RemoteError, "cannot be created"),
        ({"size": 10**7}, RemoteError, "--max-disk"),
    ]:
        with pytest.raises(error_type, match=text):
            await node.sandbox.unpack(job, Manifest(files=(replace(entry, **changes),)), node.blobs)
        assert not (node.folder / "jobs" / job.hex() / "files").exists()


@pytest.mark.ordinary_account(also_as_root=True)
async def test_discarding_survives_locked_and_deep_trees_and_follows_no_link(tmp_path) -> None:
    (tmp_path / "owners").mkdir()
    (tmp_path / "owners" / "file").touch(mode=0o400)
    node = ScriptNode(tmp_path)
    other_job = await node.job()
    job = await node.job(f"""
        import os
        for root in ("/job", "/cache"):
            os.chdir(root)
            os.symlink({str(tmp_path / "owners")!r}, "link")
            for _ in range(1_100):
                os.mkdir("deep")
                os.chdir("deep")
                os.chmod("..", 0)
    """)
    node.sandbox.keep_secrets(job.id, {"TOKEN": "buyers"})
    await job.output()
    assert await job.collect() == {}
    assert "(File name too long)" in job.log
    node.sandbox.discard(job.id.__eq__)
    node.sandbox.discard_cache(HOME)
    assert not any(node.folder.glob("*/*/secrets.json"))
    await wait_for_empty_trash(node)
    assert list(node.folder.glob("*/*")) == [other_job.folder]
    assert (tmp_path / "owners" / "file").stat().st_mode & 0o777 == 0o400
    assert node.sandbox.log_bytes(job.id) == 0


async def test_an_unused_cache_expires(tmp_path) -> None:
    node = ScriptNode(tmp_path)
    for home in (HOME, b"x" * 32):
        await node.output(home=home)
    last_use_s = time.time() - limits.CACHE_EXPIRY_S - 60
    os.utime(node.folder / "caches" / HOME.hex(), (last_use_s, last_use_s))
    with trio.move_on_after(0):
        await node.sandbox.run_upkeep()
    await wait_for_empty_trash(node)
    assert os.listdir(node.folder / "caches") == [(b"x" * 32).hex()]


@pytest.mark.parametrize("ending", ["room", "cancel", "deadline"])
async def test_files_are_moved_into_the_result_and_wait_for_room_within_limits(tmp_path, monkeypatch, ending) -> None:
    monkeypatch.setattr(limits, "KEPT_MAX_BYTES", 1_000)
    node = ScriptNode(tmp_path)
    job = await node.job("open('first', 'w').write('1' * 2_000); open('second', 'w').write('2' * 2_000_000)")
    await job.output()
    node.blobs = BlobStore(MemoryStorage(), 3_000_000, SystemClock())
    other_blob = await node.blobs.put(bytes(2_000_000), until_ms=FOREVER_MS)
    monkeypatch.setattr(limits, "ROOM_WAIT_S", 0 if ending == "deadline" else 3_600)
    with pytest.raises(DiskFull):
        await job.collect(is_final=True)
    assert sorted(os.listdir(job.folder / "files")) == ["main.py", "second"]
    assert "waiting for disk space" in job.log
    if ending == "room":
        node.blobs.drop(other_blob)
        node.sandbox = ScriptNode(tmp_path).sandbox  # as after a crash
        assert await job.collect(is_final=True) == {"first": b"1" * 2_000, "second": b"2" * 2_000_000}
    else:
        assert await job.collect(is_final=True, may_wait=ending != "cancel") == {"first": b"1" * 2_000}
        assert "no room for its 2.0 MB): 'second'" in job.log


async def test_a_snapshot_leaves_the_disks_reserve_alone(tmp_path, monkeypatch) -> None:
    job = await ScriptNode(tmp_path).job("open('model', 'wb').write(bytes(2_000))")
    await job.output()
    monkeypatch.setattr(Storage, "free_bytes", lambda _: 1_000)
    with pytest.raises(DiskFull):
        await job.collect()


async def test_small_files_that_fill_the_disk_make_room_for_the_log(tmp_path, monkeypatch) -> None:
    job = await ScriptNode(tmp_path).job("open('small', 'w').close()")
    await job.output()
    monkeypatch.setattr(Storage, "free_bytes", lambda _: -1)
    for _ in range(2):
        assert await job.collect(is_final=True, may_wait=False) == {"small": b""}
        assert not (job.folder / "files").exists()


async def test_a_folder_does_not_wait_for_room_for_ever(tmp_path, monkeypatch) -> None:
    node = ScriptNode(tmp_path)
    manifest = (await node.job("print()")).manifest
    monkeypatch.setattr(Storage, "free_bytes", lambda _: 0)
    monkeypatch.setattr(limits, "ROOM_WAIT_S", 0)
    for error_type in (DiskFull, RemoteError):
        with pytest.raises(error_type, match="no room"):
            await node.sandbox.unpack(JobId(bytes(32)), manifest, node.blobs)


async def test_an_error_of_the_system_is_a_failure_of_the_job(tmp_path) -> None:
    job = await ScriptNode(tmp_path).job()
    (job.folder / "inputs.json").unlink()
    with pytest.raises(ExecutionFailed, match="No such file"):
        await job.collect()


async def test_the_log_names_a_large_file_that_was_saved_in_the_home_folder(tmp_path) -> None:
    job = await ScriptNode(tmp_path).job("""
        import os
        os.chdir(os.environ["HOME"])
        os.mkdir("nltk_data")
        for path, size in {"model.pt": 10**6, ".history": 10**6, "nltk_data/corpus": 10**6, "note": 10}.items():
            open(path, "wb").write(bytes(size))
    """)
    await job.output()
    assert await job.collect(is_final=True) == {}
    assert job.log == "cyxnode: Left out of the result (saved in ~, not in the script's folder): 'model.pt'\n"
