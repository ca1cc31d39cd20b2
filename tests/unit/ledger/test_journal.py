"""The behaviour that all journal backends share, and the failure handling of those on disk."""

from __future__ import annotations

import resource
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from cyxnode.ledger.identity_journal import open_buyer_journal, open_node_journal
from cyxnode.ledger.journal import LevelJournal, MemoryJournal
from cyxnode.ledger.store_format import FORMAT_KEY
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.ports.machine import Journal
from support.harness.databases import needs_plyvel


@pytest.fixture(
    params=[open_node_journal, open_buyer_journal, lambda _: MemoryJournal()], ids=["node", "buyer", "memory"]
)
def journal(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Journal]:
    opened: Journal = request.param(tmp_path / "journal")
    yield opened
    opened.close()


def test_a_record_is_read_back_and_the_last_one_wins(journal: Journal) -> None:
    journal.put(b"job/1", b"first")
    journal.put(b"job/1", b"second")
    assert journal.get(b"job/1") == b"second"
    assert journal.get(b"job/2") is None


def test_an_empty_value_deletes_the_record(journal: Journal) -> None:
    for value in (b"v", b"", b""):
        journal.put(b"k", value)
    assert journal.get(b"k") is None
    assert list(journal.items(b"")) == []


def test_items_are_filtered_by_prefix_and_sorted_by_key(journal: Journal) -> None:
    for key in (b"b/2", b"a/9", b"b/10", b"b/1", b"c", b"b"):
        journal.put(key, key)
    assert [key for key, _ in journal.items(b"b/")] == [b"b/1", b"b/10", b"b/2"]


def test_a_prefix_of_ff_bytes_can_be_iterated(journal: Journal) -> None:
    journal.put(b"\xff\xff\x01", b"in")
    journal.put(b"\xff\x01", b"out")
    assert [key for key, _ in journal.items(b"\xff\xff")] == [b"\xff\xff\x01"]


@contextmanager
def full_disk(most_bytes: int) -> Iterator[None]:
    """Limit the file size, so that larger writes fail part of the way, as on a full disk."""
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (most_bytes, limits[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)


@pytest.mark.parametrize("open_journal", [open_node_journal, open_buyer_journal])
def test_writes_after_a_full_disk_survive_a_reopen(tmp_path: Path, open_journal: Any) -> None:
    journal = open_journal(tmp_path / "journal")
    journal.put(b"before", b"1")
    with full_disk(20_000):
        for _ in range(2):
            with pytest.raises(LocalError, match="free some disk space"):
                journal.put(b"during", bytes(30_000))
        assert journal.get(b"before") == b"1"
    journal.put(b"after", b"2")
    journal.close()
    reopened = open_journal(tmp_path / "journal")
    assert list(reopened.items(b"")) == [(b"after", b"2"), (b"before", b"1")]
    reopened.close()


def test_closing_twice_is_harmless(journal: Journal) -> None:
    journal.close()


KEYS = st.binary(max_size=6).filter(lambda key: key != FORMAT_KEY)  # the store's own


@given(st.lists(st.tuples(KEYS, st.binary(max_size=6)), max_size=20), st.binary(max_size=2))
@settings(max_examples=40, suppress_health_check=[HealthCheck.function_scoped_fixture])
def test_all_journals_agree(
    tmp_path_factory: pytest.TempPathFactory, puts: list[tuple[bytes, bytes]], prefix: bytes
) -> None:
    folder = tmp_path_factory.mktemp("journals")
    memory = MemoryJournal()
    with closing(open_node_journal(folder / "node")) as node, closing(open_buyer_journal(folder / "sqlite")) as sqlite:
        for key, value in puts:
            for journal in node, sqlite, memory:
                journal.note(key, value)
        assert list(node.items(prefix)) == list(sqlite.items(prefix)) == list(memory.items(prefix))


def test_records_survive_a_restart(tmp_path: Path) -> None:
    first = open_node_journal(tmp_path)
    first.put(b"a", b"1")
    first.close()
    second = open_node_journal(tmp_path)
    assert second.get(b"a") == b"1"
    second.close()


@needs_plyvel
def test_a_directory_in_use_is_refused(tmp_path: Path) -> None:
    owner = LevelJournal(tmp_path)
    with pytest.raises(LocalError, match=r"^data dir: .* in use by another process \(fix: end that process.*--name"):
        LevelJournal(tmp_path)
    owner.close()


def damage(folder: Path, pattern: str) -> None:
    """Flip bits of a value in the middle of the first matching file. LevelDB takes a damaged length for a torn end."""
    path = sorted(folder.glob(pattern))[0]
    raw = bytearray(path.read_bytes())
    middle = raw.index(bytes(100), len(raw) // 2)
    raw[middle : middle + 16] = bytes(byte ^ 0xFF for byte in raw[middle : middle + 16])
    path.write_bytes(bytes(raw))


@needs_plyvel
def test_a_damaged_log_is_an_error_and_not_a_gap(tmp_path: Path) -> None:
    journal = LevelJournal(tmp_path)
    for number in range(50):
        journal.put(b"%03d" % number, bytes(100))
    journal.close()
    damage(tmp_path, "*.log")
    with pytest.raises(LocalError, match="is damaged") as caught:
        LevelJournal(tmp_path)
    assert caught.value.field == "data dir"
    assert "mv " in caught.value.fix


@needs_plyvel
def test_a_lost_manifest_is_reported(tmp_path: Path) -> None:
    journal = LevelJournal(tmp_path)
    journal.put(b"a", b"1")
    journal.close()
    sorted(tmp_path.glob("MANIFEST-*"))[0].unlink()
    with pytest.raises(LocalError, match="is damaged"):
        LevelJournal(tmp_path)


def test_a_file_in_place_of_the_directory_is_reported(tmp_path: Path) -> None:
    path = tmp_path / "journal"
    path.write_text("not a directory")
    with pytest.raises(LocalError, match="data dir"):
        open_node_journal(path)


def test_importing_the_journal_does_not_import_solana() -> None:
    import subprocess
    import sys

    code = "import sys, cyxnode.ledger.journal; print(sorted({'solana', 'solders'} & set(sys.modules)))"
    process = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert process.stdout.strip() == "[]"
