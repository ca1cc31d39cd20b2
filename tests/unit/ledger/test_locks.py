"""Both kinds of lock file behave alike."""

import subprocess
import sys

import pytest

from cyxnode.ledger.locks import PosixFileLock, SqliteFileLock
from cyxnode.protocol.errors import LocalError

pytestmark = pytest.mark.parametrize("kind", [PosixFileLock, SqliteFileLock])


def test_a_lock_is_exclusive_and_can_remove_its_file(kind, tmp_path):
    first = kind(tmp_path / "a.lock")
    second = kind(tmp_path / "a.lock")
    assert not second.held_by_another() and not any(tmp_path.iterdir())
    assert first.acquire() and first.acquire() and not first.held_by_another()
    assert second.held_by_another() and not second.acquire()
    first.release()
    assert not second.held_by_another() and second.acquire()
    second.release(remove=True)
    assert not any(tmp_path.iterdir())


def test_a_lock_is_released_when_its_holder_is_killed(kind, tmp_path):
    code = f"import pathlib, cyxnode.ledger.locks as m; a = m.{kind.__name__}(pathlib.Path('a')); input(a.acquire())"
    lock = kind(tmp_path / "a")
    pipe = subprocess.PIPE
    with subprocess.Popen([sys.executable, "-c", code], cwd=tmp_path, stdin=pipe, stdout=pipe) as holder:
        assert holder.stdout.read(4) == b"True" and lock.held_by_another() and not lock.acquire()
        holder.kill()
    assert lock.acquire()
    lock.release()


def test_a_missing_folder_is_named(kind, tmp_path):
    with pytest.raises(LocalError, match=f"data dir: {tmp_path}/gone"):
        kind(tmp_path / "gone" / "a").acquire()
