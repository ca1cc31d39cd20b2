"""Stored files survive a power cut."""

import ast
import os
import re
from pathlib import Path

import pytest

from cyxnode.common.files import atomic_file, move_durably, write_atomically, write_counters, write_output

ROOT = Path(__file__).parents[3]
EXEMPT = {
    "it flushes the data itself": "common/files ledger/sqlite_journal node/network/recovery p2p/store/backends",
    "its staging folder is moved durably": "frontend/datasets/dataset frontend/datasets/export "
    "frontend/exporting/base_files frontend/exporting/export frontend/exporting/merged_tokenizer "
    "client/training/run executor/gguf/writing frontend/exporting/formats frontend/exporting/merged_folder",
    "only running processes read the file": "cli/demo/infer client/programs dashboard/running "
    "executor/ray_cluster/blob_cache frontend/exporting/merging frontend/readers/ipfs gateway/capture/messages "
    "gateway/capture/progress node/gpu_test/run node/gpu_test/steps node/hosting/preparation",
    "it is a log, which grows in place": "client/local/processes gateway/batches/runner gateway/capture/process",
    "it is a lock or a scratch file": "executor/worker/kept_checkpoints ledger/client/budget_store "
    "ledger/identity_journal ledger/journal_copy ledger/locks ledger/sqlite_conversion "
    "frontend/finetuning/inference_files frontend/ipfs/download node/network/archive",
    "it is a build step": "dashboard/bundle ledger/program/build",
    "the target is no file on a disk": "cli/help executor/worker/namespaces executor/worker/sandbox "
    "executor/predicting/saved_outputs executor/worker/files",
}
PATH_NAME = re.compile(r"path|file|folder|draft|temp|tmp|staging|source|target| / ")
WRITE_MODE = re.compile(r"'([wax]b?\+?|rb?\+)b?([:|]\w*)?'|O_CREAT")
LIBRARY_WRITER = re.compile(r"shutil\.copy(2|file|tree)?|(np|torch)\.save\w*|.*save_(file|pretrained)")


def is_bare_write(call: ast.Call) -> bool:
    name = ast.unparse(call.func)
    arguments = " ".join(map(ast.unparse, [*call.args, *call.keywords])) if "open" in name or "save" in name else ""
    if name.rpartition(".")[2] == "open":
        return bool(WRITE_MODE.search(arguments)) and "fileobj" not in arguments and "devnull" not in arguments
    if LIBRARY_WRITER.fullmatch(name):
        return not arguments.startswith("file ")
    if name.endswith((".rename", ".replace")) and len(call.args) == 1 and not call.keywords:
        return bool(PATH_NAME.search(ast.unparse(call)))
    return name in ("os.replace", "os.rename", "shutil.move", "replace_file") or name.endswith(
        (".write_text", ".write_bytes")
    )


def test_stored_files_are_written_through_common_files():
    exempt = " ".join(EXEMPT.values()).split()
    bare_writes = []
    for package in (ROOT / "src" / "cyxnode").iterdir():
        for path in (ROOT / package.name).rglob("*.py"):
            module = path.relative_to(ROOT).with_suffix("").as_posix()
            text = path.read_text("utf-8")
            if module not in exempt and re.search(
                r"(replace|rename|move|write_text|write_bytes|open)\(|replace_file|shutil|save", text
            ):
                calls = [node for node in ast.walk(ast.parse(text)) if isinstance(node, ast.Call)]
                bare_writes += [f"{module}.py:{call.lineno}" for call in calls if is_bare_write(call)]
    assert not bare_writes, "use write_atomically, atomic_file or move_durably"


@pytest.fixture
def synced(monkeypatch):
    """The inodes that were flushed, in order."""
    inodes = []
    monkeypatch.setattr(os, "fsync", lambda descriptor: inodes.append(os.fstat(descriptor).st_ino))
    return inodes


def test_a_failed_write_leaves_the_old_file(tmp_path):
    write_atomically(tmp_path / "file", b"old")
    with pytest.raises(KeyError), atomic_file(tmp_path / "file") as file:
        raise KeyError(file.write(b"new"))
    assert [path.read_bytes() for path in tmp_path.iterdir()] == [b"old"]


def test_a_moved_folder_is_flushed_with_its_files(tmp_path, synced):
    (tmp_path / "draft").mkdir()
    (tmp_path / "draft/file").touch()
    move_durably(tmp_path / "draft", tmp_path / "done")
    assert synced == [(tmp_path / name).stat().st_ino for name in ("done/file", "done", ".")]


def test_counters_wait_for_the_disk_only_when_their_layout_changes(tmp_path, synced):
    for data, sync_count in [(b"10 5", 2), (b"99 7", 0), (b"100 8", 2), (b"10 88", 2), (b"1 1", 2)]:
        synced.clear()
        write_counters(tmp_path / "spent", data)
        assert ((tmp_path / "spent").read_bytes(), len(synced)) == (data, sync_count)


def test_an_output_keeps_its_link_and_its_permissions(tmp_path, synced):
    (tmp_path / "file").touch(mode=0o600)
    (tmp_path / "link").symlink_to("file")
    write_output(tmp_path / "link", "new")
    assert synced and (tmp_path / "file").read_text() == "new" and (tmp_path / "file").stat().st_mode & 0o777 == 0o600


def test_an_output_may_be_a_pipe(tmp_path):
    os.mkfifo(tmp_path / "pipe")
    with open(os.open(tmp_path / "pipe", os.O_RDONLY | os.O_NONBLOCK), "rb") as pipe:
        write_output(tmp_path / "pipe", "new")
        assert pipe.read() == b"new"
