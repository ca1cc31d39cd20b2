"""One journal, written by several processes at once."""

from __future__ import annotations

import subprocess
import sys
from contextlib import closing

import pytest

from cyxnode.ledger.journal import JournalInUse, LevelJournal
from cyxnode.ledger.shared_journal import SharedJournal
from patience import HANG_S

WRITER = """
import sys, time
from pathlib import Path
from cyxnode.ledger.shared_journal import SharedJournal

journal = SharedJournal(Path(sys.argv[1]))
print(flush=True)
sys.stdin.readline()
for _ in range(int(sys.argv[3])):
    with journal.exclusive():
        number = int(journal.get(b"last") or b"0") + 1
        time.sleep(0.004)
        journal.note(b"last", b"%d" % number)
    journal.note(b"taken/%05d" % number, sys.argv[2].encode())
print(flush=True)
sys.stdin.readline()
"""


def writer(path, name, count):
    arguments = [sys.executable, "-c", WRITER, str(path), name, str(count)]
    process = subprocess.Popen(arguments, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
    assert process.stdout.readline()
    return process


@pytest.mark.slow
def test_processes_that_count_at_once_never_take_the_same_number(tmp_path):
    writers = [writer(tmp_path / "journal", name, 40) for name in "abc"]
    for process in writers:
        process.stdin.write(b"\n")
    for process in writers:
        process.communicate(b"\n", timeout=HANG_S)
        assert process.returncode == 0
    with closing(LevelJournal(tmp_path / "journal")) as journal:
        assert sorted(value for _, value in journal.items(b"taken/")) == [b"a"] * 40 + [b"b"] * 40 + [b"c"] * 40
        assert journal.get(b"last") == b"120"


@pytest.mark.slow
def test_a_killed_process_keeps_its_records_and_blocks_nobody(tmp_path):
    with closing(SharedJournal(tmp_path / "journal")) as journal, writer(tmp_path / "journal", "a", 3) as process:
        process.stdin.write(b"\n")
        assert process.stdout.readline()
        process.kill()
        assert journal.get(b"last") == b"3"


def test_the_journal_may_change_hands_while_its_records_are_iterated(tmp_path):
    with closing(SharedJournal(tmp_path / "journal")) as first, closing(SharedJournal(tmp_path / "journal")) as second:
        for key in (b"a", b"b"):
            first.put(b"old/" + key, key)
        for key, value in first.items(b"old/"):
            second.put(b"new/" + value, key)
        assert dict(first.items(b"new/")) == {b"new/a": b"old/a", b"new/b": b"old/b"}


def test_the_journal_of_a_node_is_refused(tmp_path, monkeypatch):
    monkeypatch.setattr("cyxnode.ledger.shared_journal.FOREIGN_OWNER_TIMEOUT_S", 0.0)
    with closing(LevelJournal(tmp_path / "journal")), pytest.raises(JournalInUse, match="--name"):
        SharedJournal(tmp_path / "journal")
    SharedJournal(tmp_path / "journal").close()
