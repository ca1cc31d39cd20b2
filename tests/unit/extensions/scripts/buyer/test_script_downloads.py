"""A script's log and files on their way to its buyer, with real services in virtual time."""

import shutil
import subprocess

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from cyxnode.client.requester.local_paths import local_paths
from cyxnode.client.requester.session import JobSession
from cyxnode.extensions.scripts.buyer import download
from cyxnode.extensions.scripts.buyer.following import wait_with_output
from cyxnode.extensions.scripts.buyer.logs import LogReader, log_tail
from cyxnode.extensions.scripts.ports import CollectedFiles
from cyxnode.protocol.envelope.cid import cid_of
from cyxnode.protocol.errors import DiskFull, LocalError, PeerUnreachable, RemoteError, TransientError
from cyxnode.protocol.scripts import FileEntry, UploadDetails
from cyxnode.scheduler.data.service import DataService
from cyxnode.scheduler.wire.protocols import SCRIPT_OUTPUT
from cyxnode.scheduler.wire.supervision import plain_nursery
from cyxnode.scheduler.wire.wire import Wire
from support.market.group_world import until
from support.market.script_world import SleepingSandbox, open_script_group, sleeping_script

FILES = {
    "out/model.bin": b"weights" * 100_000,
    "out/copy.bin": b"weights" * 100_000,
    "out/empty": b"",
    "run.sh": b"#!/bin/sh",
    "out/checkpoint-10/optimizer.pt": b"state",
}
NAMES = ["a", "A", "_a", "a.", "a_", "C:", "nul", "NUL.txt", "_nul", "é", "e\u0301", ".git", "_.git", "A~1", "x" * 300]


def test_names_change_only_where_the_file_system_needs_it():
    paths = ["README", "readme", "Out/a", "out/b", "10:30.log", "C:/x", "con.txt", "end.", ".git/config"]
    assert local_paths(paths, folds_case=False) == {path: path for path in paths} | {".git/config": "_.git/config"}
    places = local_paths(paths, folds_case=True)
    assert [places[path] for path in ("README", "Out/a", "10:30.log", "C:/x", "con.txt", "end.")] == [
        "README", "Out/a", "10_30.log", "C_/x", "_con.txt", "end_",
    ]  # fmt: skip
    assert places["readme"].endswith("-readme") and places["out/b"].endswith("-out/b")


@pytest.mark.parametrize("parent", ["", "out/", ".git/"])
@pytest.mark.parametrize("store", ["objects/keep", "commondir"])
def test_git_takes_no_folder_of_a_result_for_a_repository(tmp_path, parent, store):
    files = {"HEAD": "ref: refs/heads/main\n", "refs/keep": "", store: "common", "common/objects/keep": ""}
    files = {parent + path: text for path, text in (files | {"common/refs/keep": ""}).items()}
    places = local_paths(files, folds_case=False)
    for path, text in files.items():
        (tmp_path / places[path]).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / places[path]).write_text(text)
    folder = (tmp_path / places[f"{parent}HEAD"]).parent
    assert subprocess.run(["git", "--git-dir", folder, "rev-parse"], capture_output=True, check=False).returncode


def test_a_head_is_renamed_only_beside_the_objects_of_git():
    paths = ["a/head", "a/Objects/x", "b/HEAD", "c/head/weights", "c/objects/x"]
    assert local_paths(paths, folds_case=False) == {path: path for path in paths} | {"a/head": "a/_head"}


def test_a_head_is_always_renamed_in_a_folder_to_which_objects_may_be_added_later():
    assert local_paths(["a/HEAD", "heads"], folds_case=False, is_refilled=True) == {
        "a/HEAD": "a/_HEAD",
        "heads": "heads",
    }


@given(st.sets(st.tuples(st.sampled_from(NAMES), st.sampled_from(NAMES)).map("/".join)))
def test_no_two_files_get_the_same_place(paths):
    places = local_paths(paths, folds_case=True).values()
    assert len({place.lower().replace("e\u0301", "é") for place in places}) == len(paths)
    assert all(len(name) <= 255 and ":" not in name and name != ".git" for place in places for name in place.split("/"))


@pytest.fixture
def written_files(monkeypatch):
    """Let the simulated script write these files, each with its stated size."""
    files = {path: (content, len(content)) for path, content in FILES.items()}

    async def collect(self, job, blobs, *, until_ms):
        return CollectedFiles(tuple([
            FileEntry(path=path, size=size, cid=await blobs.put(content, until_ms=until_ms), is_executable=True)
            for path, (content, size) in files.items()
        ]))  # fmt: skip

    monkeypatch.setattr(SleepingSandbox, "collect", collect)
    return files


def contents(folder):
    return {path.relative_to(folder).as_posix(): path.read_bytes() for path in folder.rglob("*") if path.is_file()}


@pytest.mark.slow
async def test_an_interrupted_download_resumes_and_checkpoints_come_on_request(
    autojump_clock, tmp_path, written_files, monkeypatch
):
    bring = DataService.bring
    downloads = []

    async def fail_once(self, cid, sources, **options):
        downloads.append(cid)
        if cid == cid_of(FILES["run.sh"]) and downloads.count(cid) == 1:
            await trio.sleep(30)
            raise PeerUnreachable("the connection broke")
        return await bring(self, cid, sources, **options)

    async with open_script_group() as (group, _), group.command() as (service, _), plain_nursery() as nursery:
        monkeypatch.setattr(DataService, "bring", fail_once)
        session = JobSession(service, nursery, tmp_path)
        job = await session.submit(sleeping_script(5, 3))
        with pytest.raises(TransientError, match="exited with code 3, but not all its files are here"):
            await session.result(job)
        folder = session.script(job).folder
        assert not folder.exists()

        result = await session.result(job)
        assert (result.exit_code, result.outcome, result.files["folder"]) == (3, "failed", str(folder))
        assert result.remote_checkpoints == {"out/checkpoint-10": 5}
        assert contents(folder) == {path: content for path, content in FILES.items() if "checkpoint" not in path}
        assert downloads.count(cid_of(FILES["out/model.bin"])) == 1
        assert not (folder / "run.sh").stat().st_mode & 0o111
        assert session.script(job).path("exit-code").read_text() == "3\n"
        store = service.purchases.records.data.of_buyer(b"script-files/" + session.script(job).job_log.job).blobs
        assert [store.size(entry.cid) for entry in session.script(job).result().files] == [None] * len(FILES)

        (folder / "out/model.bin").write_bytes(b"edited")
        (folder / "out/checkpoint-10").symlink_to(tmp_path)
        with pytest.raises(LocalError, match="a link leads"):
            await session.result(job, checkpoints=True)
        (folder / "out/checkpoint-10").unlink()
        assert not (await session.result(job, checkpoints=True)).remote_checkpoints
        assert contents(folder) == FILES | {"out/model.bin": b"edited"}


@pytest.mark.slow
async def test_empty_folders_arrive_empty(autojump_clock, tmp_path, monkeypatch):
    times = {"a/b/.keep": 0, "own/.keep": 1, "checkpoint-1/.keep": 0}

    async def collect(self, job, blobs, *, until_ms):
        cid = await blobs.put(b"", until_ms=until_ms)
        return CollectedFiles(
            tuple(FileEntry(path=path, size=0, cid=cid, modified_ns=ns) for path, ns in times.items())
        )

    monkeypatch.setattr(SleepingSandbox, "collect", collect)
    async with open_script_group() as (group, _), group.command() as (service, _), plain_nursery() as nursery:
        session = JobSession(service, nursery, tmp_path)
        job = await session.submit(sleeping_script(5, details=UploadDetails(modified_ns=(1,))))
        result = await session.result(job)
        folder = session.script(job).folder
        assert contents(folder).keys() == {path for path, ns in times.items() if ns}
        assert (folder / "a/b").is_dir() and (folder / "checkpoint-1").is_dir() and not result.remote_checkpoints
        current = download.FileDownload(service.purchases.records.data, *session.script(job).contract)
        await download.download_current_files(current, tmp_path / "scratch", tmp_path / "copy")
        assert not any((tmp_path / "copy/a/b").iterdir())


@pytest.mark.slow
@pytest.mark.parametrize(("size", "error", "text"), [(10, RemoteError, "size"), (2**52, LocalError, "are free")])
async def test_a_false_size_leaves_no_folder(autojump_clock, tmp_path, written_files, size, error, text):
    written_files["false"] = b"short", size
    async with open_script_group() as (group, _), group.command() as (service, _), plain_nursery() as nursery:
        session = JobSession(service, nursery, tmp_path)
        job = await session.submit(sleeping_script(5))
        with pytest.raises(error, match=text):
            await session.result(job)
        assert not session.script(job).folder.exists()


@pytest.mark.slow
async def test_a_result_does_not_fill_the_disk(autojump_clock, tmp_path, written_files, monkeypatch):
    usage = shutil.disk_usage(tmp_path)._replace(free=100 * sum(map(len, FILES.values())))
    async with open_script_group() as (group, _), group.command() as (service, _), plain_nursery() as nursery:
        session = JobSession(service, nursery, tmp_path)
        job = await session.submit(sleeping_script(5))
        monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)
        with pytest.raises(DiskFull, match="with a reserve"):
            await session.result(job)


@pytest.mark.slow
async def test_the_output_is_complete_although_responses_are_lost(autojump_clock, tmp_path, monkeypatch):
    lines = [f"step {number} é {'=' * 2_000}\n" for number in range(200)]
    ask = Wire.ask
    responses = []
    texts = []

    async def lose_some_responses(self, node, protocol, *args, **options):
        response = await ask(self, node, protocol, *args, **options)
        if protocol == SCRIPT_OUTPUT:
            responses.append(response)
            if len(responses) % 3 == 0:
                raise PeerUnreachable("the connection broke")
        return response

    async def show(text):
        texts.append(text)

    async def write_lines(sandbox):
        await until(lambda: sandbox.running)
        for line in lines:
            sandbox.logs[next(iter(sandbox.running))] += line.encode()
            await trio.sleep(0.1)
        assert len(texts) > 5, "the output appears while the script runs"

    monkeypatch.setattr(Wire, "ask", lose_some_responses)
    async with open_script_group() as (group, peer), group.command() as (service, _), plain_nursery() as nursery:
        session = JobSession(service, nursery, tmp_path)
        nursery.start_soon(write_lines, peer.kind_host.sandbox)
        job = await session.submit(sleeping_script(30))
        await wait_with_output(session, LogReader(job, follows=True), lambda: session.result(job), show)
        assert "".join(texts) == "".join(["training\n", *lines])
        tail, is_shortened = await log_tail(None, session.script(job))
        assert is_shortened and tail.startswith("step ") and tail.endswith(lines[-1])
