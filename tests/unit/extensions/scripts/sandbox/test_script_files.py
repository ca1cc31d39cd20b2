"""A job's files on their way in and out, and the deletion of what a script leaves behind."""

from __future__ import annotations

import io
import json
import os
import tarfile
import textwrap
import time

import pytest
import trio
from msgspec.structs import replace

from cyxnode.client.world import SystemClock
from cyxnode.extensions.scripts.sandbox import limits
from cyxnode.extensions.scripts.sandbox.storage import Storage
from cyxnode.p2p.store.store import file_store
from cyxnode.protocol.envelope.cid import cid_of
from cyxnode.protocol.errors import DiskFull, ExecutionFailed, RemoteError
from cyxnode.protocol.limits import scripts as script_limits
from cyxnode.protocol.scripts import Manifest, ScriptExit, ScriptResult, path_regex
from cyxnode.protocol.units import JobId
from support.processes.script_sandbox import FOREVER_MS, HOME, ScriptNode, needs_bubblewrap

pytestmark = [needs_bubblewrap, pytest.mark.slow, pytest.mark.ordinary_account]
SAMPLES = [f"samples/{number}" for number in range(6)]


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
        open("env/scores", "w").write("1")
    """
    large = os.urandom(2_500_000)
    job = await ScriptNode(tmp_path).job(
        script, {"helper.py": "", "edited": "old", "rewritten": "old", "data/large": large}
    )
    await job.output()
    assert await job.collect(is_final=True) == {
        "edited": b"new",
        "empty": b"",
        "out/deep/copy": large,
        "env/scores": b"1",
    }
    assert set(job.collected.left_out) == {"'env' (a Python environment)", "'__pycache__' (Python's bytecode)"}
    assert job.log == "cyxnode: Left out of the result: 'env' (a Python environment)\n"
    assert not job.collected.lacking


async def test_new_empty_folders_are_in_the_result_or_are_named(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(script_limits, "RESULT_FILES_MAX", 3)
    node = ScriptNode(tmp_path)
    script = """
        import os
        for folder in ("a/deep", "b", "c", "odd\\n", "/tmp/scratch"):
            os.makedirs(folder)
        os.remove("data/only")
        open("model", "w").close()
    """
    job = await node.job(script, {"data/only": ""})
    await job.output()
    assert (
        await job.collect() == await job.collect(is_final=True) == {"a/deep/.keep": b"", "b/.keep": b"", "model": b""}
    )
    assert job.collected.left_out == ("'c', 'odd\\n' (an empty folder)",) and not job.collected.lacking
    files = job.collected.files
    earlier = ScriptResult(
        exit=ScriptExit(cause="exited", code=0), files=files, log=cid_of(b""), log_bytes=0, seconds=1
    )
    assert await node.output("import os; print(os.listdir('a/deep'))", earlier=earlier) == "[]\n"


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
    assert await job.collect(is_final=True) == {"locked/model": b"weights"}
    assert "'home', 'key', 'pipe' (a link, or not a regular file)" in job.log
    assert job.collected.lacking.startswith("'sparse' (a large sparse file")
    for path in ("key", "home/node.key", "pipe", "../log", "cyxnode-home/../log"):
        assert await job.node.sandbox.read_file(job.id, path, 0, 10) is None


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
        for path in {["model", "more-files.tar", *SAMPLES, *odd_names]}:
            os.makedirs(os.path.dirname(path) or ".", exist_ok=True)
            open(path, "wb").write(os.fsencode(path))
    """)
    await job.output()
    files = await job.collect(is_final=True)
    assert (files.pop("model"), files.pop("more-files.tar")) == (b"model", b"more-files.tar")
    ((name, content),) = files.items()
    with tarfile.open(fileobj=io.BytesIO(content)) as archive:
        archived_files = {member.name: archive.extractfile(member).read() for member in archive}
    assert archived_files == {path: os.fsencode(path) for path in (*SAMPLES, *odd_names)}
    assert f"{name} holds 10 of the files" in job.log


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
    assert await job.collect(is_final=True) == {}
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


async def test_a_result_takes_no_further_space_and_needs_no_room_in_the_store(tmp_path) -> None:
    node = ScriptNode(tmp_path)
    job = await node.job("import os; open('model', 'w').write('1' * 2_500_000); os.chmod('model', 0o555)")
    await job.output()
    node.blobs = file_store(tmp_path / "blobs", 1_000_000, SystemClock())
    cached_cid = await node.blobs.put(b"a result that was fetched", until_ms=0)
    node.blobs.spare(cached_cid, FOREVER_MS)
    assert await job.collect(is_final=True) == {"model": b"1" * 2_500_000}
    (entry,) = job.collected.files
    assert entry.is_executable and (tmp_path / "blobs" / entry.cid).samefile(job.folder / "files" / "model")
    assert node.blobs.size(cached_cid) is None and node.blobs.room() == 0


async def test_a_collection_that_a_crash_has_interrupted_gives_the_same_files(tmp_path) -> None:
    """A file grows by a blob's metadata, which no later reader may take for content."""
    job = await ScriptNode(tmp_path).job("open('first', 'w').write('1'); open('second', 'w').write('22')")
    await job.output()
    for attempt in range(2):
        job.node = ScriptNode(tmp_path)
        job.node.blobs = file_store(tmp_path / f"blobs{attempt}", 1_000_000, SystemClock())
        assert await job.collect(is_final=True) == {"first": b"1", "second": b"22"}
    assert await job.collect() == {"first": b"1", "second": b"22"}
    assert await job.node.sandbox.read_file(job.id, "second", 1, 100) == b"2"
    assert [file.size for file in await job.node.sandbox.list_files(job.id, path_regex(["second"]), 5)] == [2]


async def test_a_snapshot_leaves_the_disks_reserve_alone(tmp_path, monkeypatch) -> None:
    job = await ScriptNode(tmp_path).job("open('model', 'wb').write(bytes(2_000))")
    await job.output()
    monkeypatch.setattr(Storage, "free_bytes", lambda _: 1_000)
    with pytest.raises(DiskFull):
        await job.collect()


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


async def test_what_is_saved_in_the_home_folder_or_in_tmp_arrives_without_logins_and_caches(tmp_path) -> None:
    job = await ScriptNode(tmp_path).job("""
        import os, socket
        for path in ("~/model", "~/runs/first/model", "/tmp/test-run/model", "~/.netrc", "/tmp/pip-unpack-x/wheel"):
            os.makedirs(os.path.dirname(os.path.expanduser(path)), exist_ok=True)
            open(os.path.expanduser(path), "w").write(path)
        os.mkdir("/tmp/torchinductor_job")
        socket.socket(socket.AF_UNIX).bind("/tmp/socket")
    """)
    await job.output()
    assert await job.collect(is_final=True) == {
        "cyxnode-home/model": b"~/model",
        "cyxnode-home/runs/first/model": b"~/runs/first/model",
        "cyxnode-tmp/test-run/model": b"/tmp/test-run/model",
    }
    assert set(job.collected.left_out) == {"'~/.netrc' (a login)", "'/tmp/pip-unpack-x' (a cache)"}
    assert not job.collected.lacking
    assert await job.node.sandbox.read_file(job.id, "cyxnode-tmp/test-run/model", 0, 4) == b"/tmp"


@pytest.mark.parametrize(
    ("folder", "name", "size"),
    [
        ("'/tmp/tmp_results'", "scores.csv", 1),
        ("tempfile.mkdtemp()", "model.pkl", 1),
        ("'/home/job/.cache/trainer'", "model.joblib", 1),
        ("'/home/job/.config/trainer'", "best.yaml", 1),
        ("'/home/job/.local/share/trainer/runs/first'", "weights", 11_000_000),
        ("'/tmp/.output'", "scores", 1),
        ("'/tmp/uv-maps'", "first.png", 1),
    ],
)
async def test_work_in_a_hidden_or_temporary_folder_arrives(tmp_path, folder, name, size) -> None:
    job = await ScriptNode(tmp_path).job(f"""
        import os, tempfile
        os.makedirs(folder := {folder}, exist_ok=True)
        open(folder + "/{name}", "wb").write(bytes({size}))
        open(folder + "/config.json", "w").write("[]")
    """)
    await job.output()
    files = await job.collect(is_final=True)
    assert {os.path.basename(path): len(content) for path, content in files.items()} == {name: size, "config.json": 2}


async def test_no_login_comes_with_a_model_and_a_sparse_scratch_file_is_no_loss(tmp_path) -> None:
    job = await ScriptNode(tmp_path).job("""
        import os, tempfile
        os.chdir(os.environ["HOME"])
        for path in (".huggingface/model.pt", ".huggingface/token", ".config/gh/hosts.yml"):
            os.makedirs(os.path.dirname(path), exist_ok=True)
            open(path, "w").write(path)
        open(tempfile.mkdtemp() + "/buffer", "w").truncate(10**12)
    """)
    await job.output()
    assert list(await job.collect(is_final=True)) == ["cyxnode-home/.huggingface/model.pt"]
    assert job.collected.left_out and not job.collected.lacking


async def test_a_change_of_the_uploaded_repository_is_named(tmp_path) -> None:
    for path, left_out in ((".git/index", ()), (".git/HEAD", ("'.git' (the uploaded repository)",))):
        job = await ScriptNode(tmp_path).job(f"open({path!r}, 'w').write('new')", {".git/HEAD": "old"})
        await job.output()
        assert (await job.collect(is_final=True), job.collected.left_out) == ({}, left_out)


async def test_files_that_release_0_7_0_has_moved_into_the_store_stay_in_the_result(tmp_path) -> None:
    job = await ScriptNode(tmp_path).job("open('scores', 'w').write('1')")
    await job.output()
    cid = await job.node.blobs.put(b"weights", until_ms=FOREVER_MS)
    entries = [{"path": "model", "size": 7, "cid": cid}, {"path": "evicted", "size": 5, "cid": cid_of(b"other")}]
    (job.folder / "moved.json").write_text(json.dumps(entries))
    assert await job.collect(is_final=True) == {"model": b"weights", "scores": b"1"}
    assert job.collected.lacking == "'evicted' (no longer on the node)"


async def test_a_hard_link_that_is_left_out_can_be_read_with_its_own_size(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(limits, "UNSTORED_MAX_BYTES", 0)
    job = await ScriptNode(tmp_path).job("import os; open('last', 'w').write('123'); os.link('last', 'best')")
    await job.output()
    job.node.blobs = file_store(tmp_path / "blobs", 1_000_000, SystemClock())
    assert len(await job.collect(is_final=True)) == 1
    files = await job.node.sandbox.list_files(job.id, path_regex(["*st"]), 5)
    assert [file.size for file in files] == [3, 3]
    assert [await job.node.sandbox.read_file(job.id, file.path, 0, 100) for file in files] == [b"123", b"123"]


async def test_a_model_beside_thousands_of_samples_is_not_put_into_the_archive(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(script_limits, "RESULT_FILES_MAX", 4)
    job = await ScriptNode(tmp_path).job("""
        import os
        os.makedirs("runs/first/weights")
        for number in range(6):
            open(f"sample{number}.png", "wb").write(bytes(100))
        open("runs/first/weights/config.json", "w").write("{}")
        open("best.pt", "wb").write(bytes(11_000_000))
    """)
    await job.output()
    assert {"best.pt", "runs/first/weights/config.json", "more-files.tar"} < set(await job.collect(is_final=True))


async def test_a_job_continues_with_the_files_links_and_times_of_an_earlier_one(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(script_limits, "RESULT_FILES_MAX", 5)
    node = ScriptNode(tmp_path)
    earlier_job = await node.job("""
        import os
        os.mkdir("data")
        for path in ("epoch3", "edited", "/tmp/state", *(f"data/{number}" for number in range(9))):
            open(path, "w").write("earlier")
            os.utime(path, (1_000, 1_000))
        os.symlink("epoch3", "last")
        os.utime("data/7", (2**32, 2**32))
    """)
    await earlier_job.output()
    await earlier_job.collect(is_final=True)
    collected = earlier_job.collected
    earlier = ScriptResult(
        exit=ScriptExit(cause="timeout", code=143),
        files=collected.files,
        log=collected.files[0].cid,
        log_bytes=0,
        seconds=1,
        archive=collected.archive,
        links=collected.links,
    )
    script = """
        import os
        paths = "last", "edited", "/tmp/state", "data/6", "data/7"
        print(*(open(path).read() for path in paths), len(os.listdir("data")))
        print(*(os.path.getmtime(path) for path in ("last", "data/8")), sorted(os.listdir()))
    """
    files = {"edited": "later", "data/6": "unedited", "data/7": "edited"}
    job = await node.job(script, files, earlier=earlier, edited_paths=("edited", "data/7"))
    assert await job.output() == (
        "earlier later earlier earlier edited 9\n1000.0 1000.0 ['data', 'edited', 'epoch3', 'last', 'main.py']\n"
    )
    assert {"epoch3", "cyxnode-tmp/state", "more-files.tar"} < set(await job.collect(is_final=True))


@pytest.mark.parametrize(
    ("folder_chars", "shown_count", "ending"),
    [(1, 7, ""), (100, 3, " and 4 more"), (400, 0, "7 with paths too long to show")],
)
async def test_what_is_left_out_is_named_by_whole_paths_and_counted(
    tmp_path, folder_chars, shown_count, ending
) -> None:
    folder = "/".join(textwrap.wrap("d" * folder_chars, 200))
    paths = [f"{folder}/link-{number}" for number in range(7)]
    job = await ScriptNode(tmp_path).job(f"import os; os.makedirs({folder!r}); [os.symlink('x', p) for p in {paths}]")
    await job.output()
    await job.collect(is_final=True)
    names = ", ".join(map(repr, paths[:shown_count]))
    assert job.collected.left_out == (f"{names}{ending} (a link, or not a regular file)",)
