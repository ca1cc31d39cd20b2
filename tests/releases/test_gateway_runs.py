"""The runs and lists of jobs that each release's gateway stored become records, also if the gateway is killed."""

import json
from itertools import count

import msgspec
import pytest

from cyxnode.client.account import find_account
from cyxnode.client.record.job_record import Selection
from cyxnode.client.record.job_records import JobRecords
from cyxnode.client.record.store import RunRecord
from cyxnode.client.requester.offline import open_offline_session
from cyxnode.gateway.auth.keys import Keys
from cyxnode.gateway.files.pages import PageQuery
from cyxnode.gateway.files.record_store import RecordStore
from cyxnode.gateway.legacy import migrate_runs
from cyxnode.gateway.runs.catalogue import Catalogue
from cyxnode.gateway.runs.serving import list_runs
from cyxnode.gateway.runs.stored import KeyRuns
from releases.stored_home import unpack
from releases.test_releases import RELEASES

STEPS = ((JobRecords, "update"), (RunRecord, "set_documents"), (RecordStore, "put"), (RecordStore, "remove"))
SAME = (
    "id", "kind", "created_at", "finished_at", "status", "error", "data_hashes", "rerun_of", "steps", "jobs",
    "result_files", "best_step", "start_comparison", "verification",
)  # fmt: skip


class Killed(BaseException):
    pass


def identity_of(release, folder):
    unpack(RELEASES / release, folder)
    keys_folder = next(path for path in folder.glob("*/requester/gateway-keys") if path.parts[-3] in ("laptop", "home"))
    return keys_folder.parent, Keys(keys_folder)


def offline(identity):
    return open_offline_session(find_account(home=identity.parent, rpc="http://127.0.0.1:1"), "no chain")


def migrate_with_kills(keys, job_index, monkeypatch):
    """Kill the migration before its first write, then before its second, and so on, and return how often."""
    for kills in count():
        writes = count()

        def killing(write, writes=writes, kills=kills):
            def call(*arguments, **keywords):
                if next(writes) == kills:
                    raise Killed
                return write(*arguments, **keywords)

            return call

        with monkeypatch.context() as patch:
            for owner, method in STEPS:
                patch.setattr(owner, method, killing(getattr(owner, method)))
            try:
                migrate_runs(keys, job_index)
            except Killed:
                continue
        return kills


@pytest.mark.parametrize("journal", ["kept", "deleted"])
@pytest.mark.parametrize("release", ["23177151", "c2572b63", "6433ccb1"])
async def test_each_stored_run_shows_what_it_showed(release, journal, tmp_path, monkeypatch):
    identity, keys = identity_of(release, tmp_path)
    older = {path.stem: json.loads(path.read_text()) for path in keys.folder.glob("own/runs/*.json")}
    if journal == "deleted":
        (identity / "journal").rename(tmp_path / "journal")
    async with offline(identity) as session:
        record_ids = {entry.id for entry in session.job_index.newest(Selection(), -1)}
        assert migrate_with_kills(keys, session.job_index, monkeypatch) > 2
        page = await list_runs(Catalogue(session, KeyRuns(keys, keys.owners()[0])), PageQuery())
        entries = session.job_index.newest(Selection(), -1)
    assert [run.id for run in page.data] == sorted(older, key=lambda run_id: -older[run_id]["created_at"]) != []
    for run in json.loads(msgspec.json.encode(page.data)):
        stored = older[run["id"]]
        names = [name for name in SAME if stored.get(name) is not None]
        assert {name: run[name] for name in names} == {name: stored[name] for name in names}
        assert (stored["settings"] or {}).items() <= (run["settings"] or {}).items()
        assert run["given"] == {name: stored["spec"][name] for name in stored["given"]}
    assert {entry.id for entry in entries} == record_ids | {run["record"] for run in older.values()}
    assert not list(keys.folder.glob("own/runs/*"))


@pytest.mark.parametrize("release", ["156f1690", "85a2388e", "a2ee86f7"])
async def test_a_key_keeps_exactly_its_own_jobs(release, tmp_path, monkeypatch):
    identity, keys = identity_of(release, tmp_path)
    (path,) = keys.folder.glob("*.jobs")
    jobs = path.read_text().split()
    async with offline(identity) as session:
        assert migrate_with_kills(keys, session.job_index, monkeypatch) > 0
        own_logs = session.job_index.latest(-1, Selection(key=path.stem))
        assert {job_log.number for job_log in own_logs} == {session.job_index.find(job).number for job in jobs}
        assert session.job_index.newest(Selection(key=""), 1) and not path.exists()
