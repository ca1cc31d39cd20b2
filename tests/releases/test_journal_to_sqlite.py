"""The LevelDB journals of every release move to SQLite, whole, when their identity acts as a buyer."""

import os
import shutil
from contextlib import closing, nullcontext
from pathlib import Path

import pytest

from cyxnode.client.requester.job_index import open_job_index
from cyxnode.ledger.identity_journal import open_buyer_journal, open_node_journal, read_journal
from cyxnode.ledger.journal import JournalInUse, LevelJournal, has_leveldb
from cyxnode.ledger.sqlite_journal import DATABASE_FILE, has_sqlite
from cyxnode.protocol.errors import LocalError
from releases.stored_home import unpack
from support.harness.databases import needs_plyvel, without_plyvel

RECORDS = {b"key/%03d" % number: os.urandom(200) for number in range(100)}


@pytest.fixture
def folder(tmp_path):
    """A LevelDB whose records are in a table."""
    path = tmp_path / "alice" / "journal"
    with closing(LevelJournal(path)) as journal:
        for key, value in RECORDS.items():
            journal.note(key, value)
    LevelJournal(path).close()
    return path


def records(folder):
    with read_journal(folder) as journal:
        return dict(journal.items(b""))


@pytest.mark.parametrize("release", ["145b2eb", "156f1690", "85a2388e"])
def test_listing_jobs_moves_every_record_of_a_buyer_and_leaves_a_node_alone(release, tmp_path, monkeypatch):
    unpack(Path(__file__).parent / release, tmp_path)
    buyers = {}
    for folder in (tmp_path / "home").glob("*/journal"):
        before = records(folder)
        with open_job_index(tmp_path / "home", folder.parent.name) as book:
            jobs = [job_log.name for job_log in book.latest(99)]
        assert (has_sqlite(folder), has_leveldb(folder), records(folder)) == (bool(jobs), not jobs, before)
        if jobs:
            buyers[folder.parent.name] = jobs
    assert buyers
    monkeypatch.setattr("cyxnode.ledger.journal.plyvel", None)
    for name, jobs in buyers.items():
        with open_job_index(tmp_path / "home", name) as book:
            assert [job_log.name for job_log in book.latest(99)] == jobs


@needs_plyvel
def test_a_crash_at_any_step_of_the_move_loses_nothing(folder, tmp_path, monkeypatch):
    crashes = []

    def keep_the_files():
        crashes.append(shutil.copytree(folder, tmp_path / f"crash{len(crashes)}" / "journal"))

    def after_a_crash(step):
        return lambda *arguments, **options: (keep_the_files(), step(*arguments, **options))[1]

    def items(journal, prefix, real=LevelJournal.items):
        for key, value in real(journal, prefix):
            if key == b"key/050":
                keep_the_files()
            yield key, value

    with monkeypatch.context() as patch:
        patch.setattr(LevelJournal, "items", items)
        for step in "replace", "unlink":
            patch.setattr(Path, step, after_a_crash(getattr(Path, step)))
        open_buyer_journal(folder).close()
    assert {(has_leveldb(left), has_sqlite(left)) for left in crashes} >= {(True, False), (True, True)}
    for left in crashes:
        assert records(left) == RECORDS
        with closing(open_buyer_journal(left)) as journal:
            assert dict(journal.items(b"")) == RECORDS


@needs_plyvel
def test_an_identity_that_sells_and_buys_has_one_journal(folder):
    with closing(open_node_journal(folder)) as node:
        node.put(b"sold", b"1")
        with pytest.raises(JournalInUse, match="--name"):
            open_buyer_journal(folder)
    with closing(open_buyer_journal(folder)) as buyer:
        buyer.put(b"bought", b"2")
    with closing(open_node_journal(folder)) as node:
        assert dict(node.items(b"")) == RECORDS | {b"sold": b"1", b"bought": b"2"}
    assert sorted(path.name for path in folder.iterdir()) == ["FORMAT", DATABASE_FILE]
    assert int((folder / "FORMAT").read_text()) > 3, "release 0.3.0 would start an empty LevelDB here"


@pytest.mark.parametrize("installation", [nullcontext, without_plyvel])
@pytest.mark.parametrize("opening", [records, open_buyer_journal])
@pytest.mark.parametrize(
    "damage",
    [lambda folder: os.truncate(next(folder.glob("*.ldb")), 9_000), lambda folder: (folder / "CURRENT").unlink()],
    ids=["a table is cut", "CURRENT is lost"],
)
@needs_plyvel
def test_a_damaged_leveldb_is_named_and_not_moved_in_part(folder, opening, damage, installation):
    damage(folder)
    with installation(), pytest.raises(LocalError, match=rf"{folder} is damaged: [^'/]*\(fix: .*backup.*mv {folder} "):
        opening(folder)
    assert not has_sqlite(folder) and next(folder.glob("*.ldb"))
