"""Stored files survive a power cut."""

import ast
import os
import re
from pathlib import Path

import pytest

from cyxnode.common.files import atomic_file, move_durably, write_atomically, write_counters

ROOT = Path(__file__).parents[3]
EXEMPT = {
    "it flushes the data itself": "common/files ledger/sqlite_journal node/network/recovery p2p/store/backends",
    "its staging folder is moved durably": "frontend/datasets/dataset frontend/datasets/export "
    "frontend/exporting/base_files frontend/exporting/export frontend/exporting/merged_tokenizer",
    "only running processes read the file": "cli/demo/infer client/programs dashboard/running "
    "executor/ray_cluster/blob_cache frontend/exporting/merging frontend/readers/ipfs gateway/capture/messages "
    "gateway/capture/progress node/gpu_test/run node/gpu_test/steps node/hosting/preparation",
    "the user names the target, which may be a pipe": "cli/doctor/gpu_report cli/sim/sim cli/submit/showing "
    "client/training/chart",
    "it is a build step": "dashboard/bundle ledger/program/build",
    "the target is no file on a disk": "cli/help executor/worker/namespaces executor/worker/sandbox",
}
PATH_NAME = re.compile(r"path|file|folder|draft|temp|tmp|staging|source|target| / ")


def is_bare_write(call: ast.Call) -> bool:
    name = ast.unparse(call.func)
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
                r"\.(replace|rename|move|write_text|write_bytes)\(|replace_file", text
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
