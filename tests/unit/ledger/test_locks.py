"""A lock file has one holder, and is never stale."""

import gc
import subprocess
import sys

import pytest

from cyxnode.ledger.locks import FileLock
from cyxnode.protocol.errors import LocalError


def test_a_lock_is_exclusive_and_can_remove_its_file(tmp_path):
    first = FileLock(tmp_path / "a.lock")
    second = FileLock(tmp_path / "a.lock")
    assert not second.held_by_another() and not any(tmp_path.iterdir())
    assert first.acquire() and first.acquire() and not first.held_by_another()
    assert second.held_by_another() and not second.acquire()
    first.release()
    assert not second.held_by_another() and second.acquire()
    second.release(remove=True)
    assert not any(tmp_path.iterdir())


def test_a_lock_is_released_when_its_holder_is_killed(tmp_path):
    code = "import pathlib, cyxnode.ledger.locks as m; a = m.FileLock(pathlib.Path('a')); input(a.acquire())"
    lock = FileLock(tmp_path / "a")
    pipe = subprocess.PIPE
    with subprocess.Popen([sys.executable, "-c", code], cwd=tmp_path, stdin=pipe, stdout=pipe) as holder:
        assert holder.stdout.read(4) == b"True" and lock.held_by_another() and not lock.acquire()
        holder.kill()
    assert lock.acquire()
    lock.release()


def test_a_lock_stays_held_without_its_object_and_keeps_its_content(tmp_path):
    (tmp_path / "a").write_text("content")
    assert FileLock(tmp_path / "a").acquire()
    gc.collect()
    assert FileLock(tmp_path / "a").held_by_another() and (tmp_path / "a").read_text() == "content"


def test_a_missing_folder_is_named(tmp_path):
    with pytest.raises(LocalError, match=f"data dir: {tmp_path}/gone"):
        FileLock(tmp_path / "gone" / "a").acquire()


def test_a_probe_does_not_take_another_probe_for_a_holder(tmp_path):
    fcntl = pytest.importorskip("fcntl")
    (tmp_path / "a").touch()
    with (tmp_path / "a").open("rb") as probe:
        fcntl.flock(probe, fcntl.LOCK_SH)
        assert not FileLock(tmp_path / "a").held_by_another()
