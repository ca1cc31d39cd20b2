"""A buyer's journal: written by several processes at once, and never misread."""

from __future__ import annotations

import os
import re
import shlex
import subprocess
import sys
from contextlib import closing

import pytest

from cyxnode.ledger.identity_journal import open_buyer_journal, read_journal
from cyxnode.ledger.sqlite_journal import DATABASE_FILE
from cyxnode.protocol.errors import LocalError
from support.harness.patience import HANG_S

WRITER = """
import sys, time
from pathlib import Path
from cyxnode.ledger.identity_journal import open_buyer_journal

journal = open_buyer_journal(Path(sys.argv[1]))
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
def test_concurrent_processes_never_take_the_same_counter_value(tmp_path):
    writers = [writer(tmp_path / "journal", name, 40) for name in "abc"]
    for process in writers:
        process.stdin.write(b"\n")
    for process in writers:
        process.communicate(b"\n", timeout=HANG_S)
        assert process.returncode == 0
    with closing(open_buyer_journal(tmp_path / "journal")) as journal:
        assert sorted(value for _, value in journal.items(b"taken/")) == [b"a"] * 40 + [b"b"] * 40 + [b"c"] * 40
        assert journal.get(b"last") == b"120"


@pytest.mark.slow
def test_a_killed_process_keeps_its_records_and_blocks_nobody(tmp_path):
    with closing(open_buyer_journal(tmp_path / "journal")) as journal, writer(tmp_path / "journal", "a", 3) as process:
        process.stdin.write(b"\n")
        assert process.stdout.readline()
        process.kill()
        assert journal.get(b"last") == b"3"


def test_another_program_may_write_while_the_records_are_iterated(tmp_path):
    with (
        closing(open_buyer_journal(tmp_path / "journal")) as first,
        closing(open_buyer_journal(tmp_path / "journal")) as second,
    ):
        for key in (b"a", b"b"):
            first.put(b"old/" + key, key)
        for key, value in first.items(b"old/"):
            second.put(b"new/" + value, key)
        assert dict(first.items(b"new/")) == {b"new/a": b"old/a", b"new/b": b"old/b"}


def test_a_snapshot_neither_waits_for_a_writer_nor_sees_its_later_records(tmp_path):
    with closing(open_buyer_journal(tmp_path / "journal")) as journal:
        journal.put(b"a", b"1")
        with journal.exclusive():
            journal.put(b"a", b"2")
            with read_journal(tmp_path / "journal") as snapshot:
                assert snapshot.get(b"a") == b"1"
        with read_journal(tmp_path / "journal") as snapshot:
            journal.put(b"a", b"3")
            assert snapshot.get(b"a") == b"2"


def test_an_exception_keeps_the_records_and_frees_the_lock(tmp_path, monkeypatch):
    monkeypatch.setattr("cyxnode.ledger.sqlite_journal.JOURNAL_LOCK_TIMEOUT_S", 0.0)
    with closing(open_buyer_journal(tmp_path / "j")) as first, closing(open_buyer_journal(tmp_path / "j")) as second:
        with pytest.raises(LocalError, match=r"in use by another process.*suspended"), first.exclusive():
            first.put(b"a", b"1")
            second.put(b"b", b"1")
        second.put(b"c", b"1")
        assert list(second.items(b"")) == [(b"a", b"1"), (b"c", b"1")]


@pytest.mark.parametrize(
    "damage",
    [lambda raw: raw[: len(raw) // 2], lambda raw: b"", lambda raw: raw[::-1], lambda raw: raw.replace(b"v77", b"v78")],
    ids=["cut", "emptied", "overwritten", "one byte"],
)
def test_damage_is_reported_with_a_fix_that_works(tmp_path, damage):
    folder = tmp_path / "my home" / "journal"
    with closing(open_buyer_journal(folder)) as journal:
        for number in range(100):
            journal.note(b"%03d" % number, b"v%d" % number + bytes(200))
    (folder / DATABASE_FILE).write_bytes(damage((folder / DATABASE_FILE).read_bytes()))
    with pytest.raises(LocalError, match=f"{folder} is damaged") as caught, read_journal(folder) as snapshot:
        snapshot.items(b"")
    _, old, new = shlex.split(re.search("mv [^;]*", caught.value.fix)[0])
    os.rename(old, new)
    with closing(open_buyer_journal(folder)) as journal:
        assert not list(journal.items(b""))


def test_a_newer_journal_is_refused(tmp_path):
    open_buyer_journal(tmp_path / "journal").close()
    (tmp_path / "journal" / "FORMAT").write_text("99\n")
    with pytest.raises(LocalError, match="has format version 99"):
        open_buyer_journal(tmp_path / "journal")
