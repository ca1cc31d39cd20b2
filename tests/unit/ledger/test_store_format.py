"""Stores carry a format version: an older one is migrated in atomic steps, a newer one is refused untouched."""

from contextlib import closing
from pathlib import Path

import pytest

from cyxnode.ledger.identity_journal import open_node_journal
from cyxnode.ledger.journal import open_database
from cyxnode.ledger.journal_copy import open_copy
from cyxnode.ledger.local.store import ChainStore
from cyxnode.ledger.sqlite_journal import SqliteJournal, create_database
from cyxnode.ledger.store_format import StoreFormat, records_unchanged
from cyxnode.protocol.errors import DamagedRecord, LocalError
from releases.stored_home import unpack
from support.harness.databases import needs_plyvel, plyvel

STORES = {
    "journal": lambda path: open_node_journal(path).close(),
    "local chain": lambda path: ChainStore(path).close(),
}


def files(folder):
    return {path.name: path.read_bytes() for path in folder.iterdir()}


def double(database):
    return {b"balance": b"%d" % (2 * int(dict(database).get(b"balance")))}


def rename(database):
    return {b"purse": dict(database).get(b"balance"), b"balance": None}


def fail_while_writing(database):
    return {b"balance": None, b"purse": object()}


@pytest.mark.parametrize("name", STORES)
def test_a_newer_store_is_refused_by_name_and_no_byte_of_it_changes(name, tmp_path):
    STORES[name](tmp_path)
    version = int((tmp_path / "FORMAT").read_text())
    (tmp_path / "FORMAT").write_text(f"{version + 1}\n")
    before = files(tmp_path)
    with pytest.raises(LocalError, match=f"the {name} {tmp_path} has format version {version + 1}, .*update cyxnode"):
        STORES[name](tmp_path)
    assert files(tmp_path) == before


def test_reading_a_copy_of_a_newer_journal_names_the_original(tmp_path):
    open_node_journal(tmp_path).close()
    (tmp_path / "FORMAT").write_text("99\n")
    with pytest.raises(LocalError, match=f"the journal {tmp_path} has format version 99"), open_copy(tmp_path):
        pass


@pytest.mark.parametrize("text", ["", "two", "0", "-1", "2.0", "9" * 5_000])
def test_an_unreadable_version_is_not_taken_for_the_first(text, tmp_path):
    (tmp_path / "FORMAT").write_text(text)
    with pytest.raises(DamagedRecord, match="the format version of the journal"):
        open_node_journal(tmp_path)


@needs_plyvel
def test_a_newer_journal_that_lost_its_format_file_is_still_refused(tmp_path):
    open_database(tmp_path, StoreFormat("journal", (lambda database: {},) * 50)).close()
    (tmp_path / "FORMAT").unlink()
    with pytest.raises(LocalError, match="has format version 51"):
        open_node_journal(tmp_path)


@needs_plyvel
def test_an_interrupted_migration_loses_nothing_and_repeats_no_step(tmp_path):
    with closing(plyvel.DB(str(tmp_path), create_if_missing=True)) as unversioned:
        unversioned.put(b"balance", b"21")
    with pytest.raises(TypeError):
        open_database(tmp_path, StoreFormat("store", (double, fail_while_writing)))
    with pytest.raises(LocalError, match="has format version 3"):
        open_database(tmp_path, StoreFormat("store"))
    for _ in range(2):
        with closing(open_database(tmp_path, StoreFormat("store", (double, rename)))) as database:
            assert dict(database.iterator()) == {b"format": b"3", b"purse": b"42"}


def sqlite_records(folder, *migrations, snapshot=False):
    with closing(SqliteJournal(folder, snapshot=snapshot, store_format=StoreFormat("store", migrations))) as journal:
        return dict(journal.items(b""))


def test_an_interrupted_sqlite_migration_loses_nothing_and_repeats_no_step(tmp_path):
    create_database(tmp_path, [(b"balance", b"21")], StoreFormat("store"))
    with pytest.raises(TypeError):
        sqlite_records(tmp_path, double, fail_while_writing)
    with pytest.raises(LocalError, match="has format version 3"):
        sqlite_records(tmp_path)
    for _ in range(2):
        assert sqlite_records(tmp_path, double, rename) == {b"purse": b"42"}
    (tmp_path / "FORMAT").unlink()
    with pytest.raises(LocalError, match="has format version 3"):
        sqlite_records(tmp_path)


def test_a_reader_sees_migrated_records_and_changes_no_file(tmp_path):
    create_database(tmp_path, [(b"balance", b"21")], StoreFormat("store"))
    before = files(tmp_path)
    assert sqlite_records(tmp_path, double, snapshot=True) == {b"balance": b"42"}
    assert files(tmp_path) == before


@pytest.mark.parametrize("store", ["home/network/chain", "desk/node/journal"])
def test_a_released_sqlite_store_gets_only_the_migrations_after_version_4(store, tmp_path):
    unpack(Path(__file__).parents[2] / "releases" / "23177151", tmp_path)
    released = sqlite_records(tmp_path / store, *3 * [records_unchanged])
    migrated = sqlite_records(tmp_path / store, *3 * [fail_while_writing], lambda records: {b"new": b"1"})
    assert released and migrated == released | {b"new": b"1"}
