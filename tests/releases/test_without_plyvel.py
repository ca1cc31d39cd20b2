"""The chains and journals of every release open whole where plyvel is not installed."""

import shutil
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from cyxnode.ledger.identity_journal import open_node_journal, read_journal
from cyxnode.ledger.journal import JournalInUse, has_leveldb
from cyxnode.ledger.local.store import ChainStore
from cyxnode.ledger.sqlite_journal import DATABASE_FILE, has_sqlite
from releases.stored_home import unpack
from support.harness.databases import needs_plyvel, without_plyvel

pytestmark = needs_plyvel  # it gives the expected records
RELEASES = sorted(path.parent for path in Path(__file__).parent.glob("*/stored.tar.gz"))


def contents(folder):
    if folder.name == "chain":
        with closing(ChainStore(folder)) as store:
            return store.genesis(), list(store.accounts()), list(store.slots()), list(store.transactions())
    with read_journal(folder) as journal:
        snapshot = list(journal.items(b""))
    with closing(open_node_journal(folder)) as journal:
        return snapshot, list(journal.items(b""))


@pytest.mark.slow
@pytest.mark.parametrize("release", RELEASES, ids=lambda path: path.name)
def test_every_store_moves_to_sqlite_and_still_opens_with_plyvel(release, tmp_path):
    unpack(release, tmp_path)
    folders = [path.parent for path in tmp_path.rglob("CURRENT")]
    folders += [path.parent for path in tmp_path.rglob(DATABASE_FILE)]
    assert {"chain", "journal"} <= {folder.name for folder in folders}
    for folder in folders:
        expected = contents(shutil.copytree(folder, folder.parent / "copy" / folder.name))
        with without_plyvel():
            assert contents(folder) == expected
        assert contents(folder) == expected
        assert has_sqlite(folder) and not has_leveldb(folder)
        assert int((folder / "FORMAT").read_text()) > 3, "an earlier release would start an empty LevelDB here"


def test_a_leveldb_that_another_installation_has_open_stays(tmp_path):
    program = "import plyvel, sys; database = plyvel.DB(sys.argv[1], create_if_missing=True); print(); sys.stdin.read()"
    command = [sys.executable, "-u", "-c", program, tmp_path]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as owner:
        owner.stdout.readline()
        with without_plyvel(), pytest.raises(JournalInUse):
            ChainStore(tmp_path)
    assert has_leveldb(tmp_path) and not has_sqlite(tmp_path)
