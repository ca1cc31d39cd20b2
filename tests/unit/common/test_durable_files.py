"""Stored files survive a power cut."""

import ast
import os
import re
import threading
from pathlib import Path
from queue import SimpleQueue

import pytest

from cyxnode.common.files import atomic_file, move_durably, write_atomically, write_output
from cyxnode.common.frequent_writes import append_line, flush_writes, write_counters
from support.harness.patience import HANG_S

ROOT = Path(__file__).parents[3]
EXEMPT = {
    "extensions/serving/cli/demo:prepare": "only the running demo reads these weights",
    "cli/help:_format_options": "it writes to click's formatter",
    "cli/help:_short_help": "it writes to click's formatter",
    "client/local/processes:open_child": "a child's log grows in place",
    "client/programs:collect_stores": "the blobs are flushed, and are found under either name",
    "client/programs:reserve": "a reservation ends with its process",
    "extensions/scripts/buyer/download:_download": "its temporary file is moved durably",
    "extensions/scripts/buyer/download:download_current_files": "the log is flushed, and the worker caches it",
    "extensions/scripts/buyer/download:into_folder": "the files are flushed before the rename, and the folder after it",
    "extensions/scripts/buyer/log_copy:add": "the copy is checked by its hash, and then moved durably",
    "extensions/scripts/sandbox/job_log:_mark": "a log's times grow in place",
    "extensions/scripts/buyer/sync:_copy": "a live copy, whose original stays on the worker",
    "client/training/run:_save_tensors": "its staging folder is moved durably",
    "common/files:atomic_file": "it is the durable write",
    "common/files:_create_from": "atomic_file flushes before and after it",
    "common/files:move_durably": "it is the durable rename",
    "common/files:output_file": "a pipe or a device cannot be renamed",
    "common/files:replace_file": "each of its callers is listed here",
    "common/files:set_aside": "the content is unchanged, and a lost rename is repeated",
    "common/files:sync_file": "it only flushes",
    "common/frequent_writes:append_line": "a thread flushes it",
    "common/frequent_writes:write_counters": "a thread flushes it",
    "node/status/page/bundle:_build_in": "it fills a temporary build folder",
    "node/status/page/bundle:_publish": "the page is built from its sources",
    "node/status/running:publish_url": "the URL counts only while its process holds the lock",
    "extensions/serving/gguf/writing:write_gguf": "its staging folder is moved durably",
    "executor/predicting/saved_outputs:write": "it writes to a descriptor that the node owns",
    "extensions/ray/blob_cache:add": "only the running agent reads its cache",
    "executor/sandbox/files:_open": "it writes to a descriptor that the node owns",
    "executor/sandbox/kept_checkpoints:open": "it opens a worker's scratch file",
    "executor/sandbox/namespaces:unshare": "it writes to /proc",
    "executor/sandbox/sandbox:limit_self": "it writes to /proc",
    "extensions/scripts/sandbox/unpacking:_create": "its staging folder is flushed before it is renamed",
    "extensions/scripts/sandbox/unpacking:unpack_files": "the disk is flushed first, and a lost rename is repeated",
    "extensions/scripts/sandbox/job_files:collect": "the archive is flushed before the list that names it is written",
    "extensions/scripts/sandbox/job_log:append": "a script's log grows in place",
    "extensions/scripts/sandbox/mounts:script_mounts": "each start writes these files again",
    "extensions/scripts/sandbox/process:memory_file": "the file is never on disk",
    "extensions/scripts/sandbox/storage:_move_to_trash": "a lost rename is repeated",
    "prepare/datasets/dataset:_write": "its staging folder is moved durably",
    "prepare/datasets/dataset:write_dataset": "its staging folder is moved durably",
    "prepare/datasets/export:_write_csv": "its staging folder is moved durably",
    "prepare/datasets/export:_write_npz": "its staging folder is moved durably",
    "prepare/datasets/export:_write_safetensors": "its staging folder is moved durably",
    "extensions/serving/export/base_files:_save_as_safetensors": "its staging folder is moved durably",
    "extensions/serving/export/base_files:_save_dequantized": "only the running export reads these files",
    "extensions/serving/export/base_files:copy_all_but_weights": "its staging folder is moved durably",
    "extensions/serving/export/base_files:update_settings": "its staging folder is moved durably",
    "extensions/serving/export/export:export": "its staging folder is moved durably",
    "extensions/serving/export/formats:write_gguf_file": "only the running conversion reads these files",
    "extensions/serving/export/merged_folder:_write_index": "its staging folder is moved durably",
    "extensions/serving/export/merged_folder:_write_shard": "its staging folder is moved durably",
    "extensions/serving/export/merged_tokenizer:_replace": "its staging folder is moved durably",
    "extensions/serving/export/merged_tokenizer:_write_template": "its staging folder is moved durably",
    "extensions/serving/export/merging:mapped": "it maps a temporary file into memory",
    "prepare/finetuning/inference_files:_tokenizer_files": "it reads the temporary files back immediately",
    "prepare/ipfs/download:write": "it fills a temporary folder",
    "prepare/jobs/restoring:_put_back": "it returns a user's file to its place, unchanged",
    "prepare/jobs/restoring:restoring_files": "it moves a user's file aside, unchanged",
    "prepare/readers/archives:_extract": "the copy is deleted at exit",
    "prepare/readers/ipfs:_fetch": "the copy is deleted at exit",
    "simulation/sweep/study:_open_table": "the table grows in place, and its runs can be repeated",
    "common/message_files:write_message": "it is a message between two running processes",
    "gateway/capture/process:_start": "a child's log grows in place",
    "gateway/capture/progress:_write": "it is a message between two running processes",
    "ledger/client/budget_store:locked": "running processes share their RPC rate limit through it",
    "ledger/identity_journal:copy_database": "it fills a temporary or staging folder",
    "ledger/journal_copy:copy_leveldb": "it fills a temporary or staging folder",
    "ledger/program/build:main": "it builds the Solana program in a checkout",
    "ledger/sqlite_conversion:_leveldb_lock": "it is a lock",
    "ledger/sqlite_journal:create_database": "SQLite flushes the draft",
    "node/gpu_test/run:_json_of": "a child's log grows in place",
    "node/gpu_test/run:_read_receipt": "the temporary folder is packed into a durable archive",
    "node/gpu_test/run:_save": "the temporary folder is packed into a durable archive",
    "node/gpu_test/steps:record_steps": "the temporary folder is packed into a durable archive",
    "extensions/serving/provider/hosting/preparation:_make_plan": "only the running node reads the header",
    "extensions/serving/provider/hosting/preparation:_write_metadata": "only the running conversion reads these files",
    "node/network/archive:copy_folder": "it fills a staging folder",
    "node/network/recovery:back_up": "make_private_and_durable flushes the archive first",
    "node/network/recovery:restore_into": "make_private_and_durable flushes the folder first",
    "p2p/store/backends:rename": "the store calls sync first",
    "p2p/store/backends:sync": "it only flushes",
    "p2p/store/backends:write": "the store calls sync before it names the blob",
}
"""The functions that write by other means, each with its reason."""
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


def bare_writers(scope: ast.Module | ast.ClassDef):
    """Yield the name of each function or method with a bare write, or the line of one outside a function."""
    for statement in scope.body:
        if isinstance(statement, ast.ClassDef):
            yield from bare_writers(statement)
        elif any(isinstance(node, ast.Call) and is_bare_write(node) for node in ast.walk(statement)):
            yield getattr(statement, "name", statement.lineno)


@pytest.mark.slow
def test_stored_files_are_written_through_common_files():
    writers = []
    for package in (ROOT / "src" / "cyxnode").iterdir():
        for path in (ROOT / package.name).rglob("*.py"):
            module = path.relative_to(ROOT).with_suffix("").as_posix()
            if module.startswith("extensions/scripts/sandbox/inside/"):
                continue  # It runs in a script's sandbox, and sees none of the node's own files.
            text = path.read_text("utf-8")
            if re.search(r"(replace|rename|move|write_text|write_bytes|open)\(|replace_file|shutil|save", text):
                writers += [f"{module}:{name}" for name in bare_writers(ast.parse(text))]
    assert sorted(writers) == sorted(EXEMPT), "use write_atomically, atomic_file or move_durably"


@pytest.fixture
def synced(monkeypatch):
    """The inodes that were flushed, in order."""
    flush_writes()  # those of earlier tests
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


def test_counters_are_replaced_only_when_their_layout_changes(tmp_path, synced):
    for data, sync_count in [(b"10 5", 2), (b"99 7", 1), (b"100 8", 2), (b"10 88", 2), (b"1 1", 2)]:
        synced.clear()
        write_counters(tmp_path / "spent", data)
        flush_writes()
        assert ((tmp_path / "spent").read_bytes(), len(synced)) == (data, sync_count)


@pytest.mark.parametrize(("write", "content"), [(write_counters, b"4"), (append_line, b"0\n1\n2\n3\n4\n")])
def test_writes_go_on_during_a_flush_and_share_the_next_one(tmp_path, monkeypatch, write, content):
    path = tmp_path / "file"
    write(path, b"0")
    flush_writes()
    flushes = SimpleQueue()
    disk_ready = threading.Event()

    def slow_sync(descriptor):
        flushes.put((threading.current_thread().name, path.read_bytes()))
        disk_ready.wait(HANG_S)

    monkeypatch.setattr(os, "fsync", slow_sync)
    write(path, b"1")
    flushes.get(timeout=HANG_S)
    for data in (b"2", b"3", b"4"):
        write(path, data)
    disk_ready.set()
    assert flushes.get(timeout=HANG_S) == ("flusher", content)
    flush_writes()
    assert flushes.empty()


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
