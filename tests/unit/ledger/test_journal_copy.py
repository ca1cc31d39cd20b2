"""Copying a journal gives a consistent snapshot and changes nothing, even if its writer is running or was killed."""

from __future__ import annotations

import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from cyxnode.ledger.journal import LevelJournal
from cyxnode.ledger.journal_copy import open_copy
from cyxnode.ledger.limits import JOURNAL_COPY_TRIES_MAX
from cyxnode.protocol.errors import LocalError
from support.harness.databases import needs_plyvel

WRITER = """
import sys
from pathlib import Path
from cyxnode.ledger.journal import LevelJournal
journal = LevelJournal(Path(sys.argv[1]))
for number in range(10**6):
    (journal.note if number % 7 else journal.put)(b"n/%09d" % number, bytes([number % 251]) * 30_000)
    print(number, flush=True)
    if number % 60 == 59:
        sys.stdin.readline()
"""


@pytest.fixture
def writer(tmp_path: Path) -> Iterator[subprocess.Popen[bytes]]:
    """A process that owns a journal and writes 60 records for each line that it reads; LevelDB changes its files."""
    command = [sys.executable, "-c", WRITER, str(tmp_path)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        yield process
        process.kill()


def written_at_least(process: subprocess.Popen[bytes]) -> int:
    assert process.stdout is not None
    return int(process.stdout.readline())


def count_copied_records(path: Path) -> int:
    """Assert that a copy holds an intact prefix of the records, and return their number."""
    with open_copy(path) as journal:
        records = list(journal.items(b"n/"))
    for number, (key, value) in enumerate(records):
        assert key == b"n/%09d" % number and value == bytes([number % 251]) * 30_000
    return len(records)


@pytest.mark.long
@needs_plyvel
def test_a_copy_has_all_earlier_records_during_writes_and_after_a_kill(
    tmp_path: Path, writer: subprocess.Popen[bytes]
) -> None:
    for _ in range(12):
        for _ in range(60):
            number = written_at_least(writer)
        writer.stdin.write(b"\n")  # It writes during the copy, but cannot outrun a slow copy for ever.
        writer.stdin.flush()
        assert count_copied_records(tmp_path) > number
    writer.send_signal(signal.SIGKILL)
    writer.wait()
    assert count_copied_records(tmp_path) > number


@needs_plyvel
def test_a_copy_leaves_the_original_journal_unchanged(tmp_path: Path) -> None:
    journal = LevelJournal(tmp_path)
    journal.put(b"a", b"1")
    before = {one.name: one.read_bytes() for one in tmp_path.iterdir()}
    with open_copy(tmp_path) as copy:
        assert copy.get(b"a") == b"1"
        copy.put(b"a", b"2")
    assert {one.name: one.read_bytes() for one in tmp_path.iterdir()} == before
    assert journal.get(b"a") == b"1"
    journal.close()


@needs_plyvel
def test_a_missing_or_damaged_journal_is_reported_by_its_original_path(tmp_path: Path) -> None:
    with pytest.raises(LocalError, match="does not exist"), open_copy(tmp_path / "none"):
        pass
    journal = LevelJournal(tmp_path / "journal")
    journal.put(b"a", b"1")
    journal.close()
    (tmp_path / "journal" / "CURRENT").write_text("nonsense\n")
    with pytest.raises(LocalError, match=f"^data dir: {tmp_path}/journal is damaged.*mv {tmp_path}/journal "):
        open_copy(tmp_path / "journal").__enter__()


def test_copying_gives_up_if_the_files_keep_changing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "000001.ldb").write_bytes(b"")
    pauses = []

    def grow(seconds: float) -> None:
        pauses.append(seconds)

    def copied(source: Path, target: Path) -> None:
        with source.open("ab") as file:
            file.write(b"more")

    monkeypatch.setattr("cyxnode.ledger.journal_copy.time.sleep", grow)
    monkeypatch.setattr("cyxnode.ledger.journal_copy.shutil.copyfile", copied)
    with pytest.raises(LocalError, match="changes faster"):
        open_copy(tmp_path).__enter__()
    assert len(pauses) == JOURNAL_COPY_TRIES_MAX


@needs_plyvel
def test_a_copy_in_the_home_does_not_look_like_another_identity(tmp_path, monkeypatch):
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    path = tmp_path / "requester" / "journal"
    path.parent.mkdir()
    LevelJournal(path).close()
    with open_copy(path):
        assert list(tmp_path.glob("*/journal")) == [path]
