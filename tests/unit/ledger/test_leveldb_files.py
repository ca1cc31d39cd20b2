"""The reader of LevelDB's files finds exactly the records that LevelDB itself finds."""

import os
import random
import shutil
from contextlib import closing

import pytest

from cyxnode.ledger.leveldb_files import DamagedLevelDb, read_records
from support.harness.databases import needs_plyvel, plyvel

pytestmark = needs_plyvel


def write_database(folder, seed, batch_count, value_sizes):
    """Overwrites and deletes keys across a log and tables of several levels. Returns the records that remain."""
    generator = random.Random(seed)
    with closing(plyvel.DB(str(folder), create_if_missing=True, write_buffer_size=65_536)) as database:
        for number in range(batch_count):
            with database.write_batch() as batch:
                pattern = generator.randbytes(generator.choice([1, 7, 300, 3_000]))
                size = generator.choice(value_sizes)
                batch.put(b"key/%d" % generator.randrange(60), (pattern * (size // len(pattern) + 1))[:size])
                batch.delete(b"key/%d" % generator.randrange(120))
            if number == batch_count // 2:
                database.compact_range(start=b"a", stop=b"z")
        return dict(database)


@pytest.mark.parametrize("seed", range(4))
def test_records_are_those_of_leveldb(tmp_path, seed):
    records = write_database(tmp_path, seed, 150, [0, 9, 100, 5_000, 70_000])
    assert list(tmp_path.glob("*.ldb"))
    assert list(read_records(tmp_path).items()) == list(records.items())


@pytest.mark.parametrize("length", [0, 3, 7, 500, 32_768, 32_771, 40_020, 40_100, 70_000])
def test_a_log_that_a_crash_cut_short_is_read_as_leveldb_reads_it(tmp_path, length):
    write_database(tmp_path, 0, 5, [40_000])
    (log,) = tmp_path.glob("*.log")
    os.truncate(log, length)
    records = read_records(tmp_path)
    with closing(plyvel.DB(str(tmp_path), paranoid_checks=True)) as database:
        assert records == dict(database)


def test_a_leftover_table_does_not_bring_deleted_records_back(tmp_path):
    records = write_database(tmp_path, 0, 10, [100])
    (table,) = tmp_path.glob("*.ldb")
    shutil.copy(table, tmp_path / "backup")
    with closing(plyvel.DB(str(tmp_path))) as database:
        for key in records:
            database.delete(key)
        database.compact_range(start=b"a", stop=b"z")
    assert not table.exists()
    (tmp_path / "backup").rename(table)
    assert read_records(tmp_path) == {}


@pytest.mark.parametrize("pattern", ["CURRENT", "MANIFEST-*", "*.ldb", "*.log"])
def test_a_changed_or_missing_file_is_named(tmp_path, pattern):
    write_database(tmp_path, 0, 10, [100])
    (path,) = tmp_path.glob(pattern)
    content = bytearray(path.read_bytes())
    content[12] ^= 0x40
    path.write_bytes(content)
    with pytest.raises(DamagedLevelDb, match=path.name):
        read_records(tmp_path)
    path.unlink()
    with pytest.raises(DamagedLevelDb, match=f"{path.name} is missing"):
        read_records(tmp_path)
