"""Every route shows a key's jobs as `job list` does, in pages, and shows no other key's."""

from dataclasses import replace

import pytest
import trio

from cyxnode.client.record.job_record import Ending, Selection
from cyxnode.client.record.job_records import JobRecords
from cyxnode.client.record.lineage import start_of
from cyxnode.client.record.store import RunRecord
from cyxnode.client.requester.adapter import WEIGHTS
from cyxnode.gateway.capture.process import CaptureProcess
from cyxnode.gateway.runs.stored import KeyRuns
from cyxnode.protocol.errors import LocalError
from cyxnode.scheduler.buyer.log.phases import Outcome
from support.gateway.runs_world import run_with, runs_world, simulated_request, start_run
from support.gateway.stored_runs import add_run

pytestmark = pytest.mark.slow
LISTS = ("/jobs", "/runs", "/fine_tuning/jobs", "/studio/runs")


async def rows_of(http, path, key=None):
    return (await http.get(path, headers={"x-api-key": key} if key else None)).raise_for_status().json()["data"]


async def test_all_lists_agree_and_no_other_key_sees_a_run(tmp_path, monkeypatch, autojump_clock):
    async def capture(_, task):
        if task.spec.seed == 13:
            raise LocalError("has no rows", field="data", fix="add some")
        return await world.capture(task)

    async with runs_world(tmp_path, monkeypatch) as world, world.gateway() as http:
        monkeypatch.setattr(CaptureProcess, "capture", capture)
        runs = [await run_with(http, await start_run(http, seed=seed)) for seed in (1, 13)]
        cancelled = await run_with(http, await start_run(http, max_steps=3_000, save_steps=250), "checkpoints")
        await world.session.cancel(cancelled["jobs"][0])  # as `cyxnode job cancel` does
        runs += [await run_with(http, cancelled["id"]), await run_with(http, await start_run(http), "id")]
        own_job = await world.session.submit(simulated_request(20))

        _, *listed = await world.session.summaries(9)
        expected = [(summary.job_state, summary.outcome) for summary in listed]
        assert expected == [("preparing", None), ("ended", "cancelled"), ("ended", "failed"), ("ended", "completed")]
        lists = [await rows_of(http, path) for path in LISTS]
        assert [[(row["job_state"], row["outcome"]) for row in rows] for rows in lists] == [expected] * 4
        assert [[row["status"] for row in rows] for rows in lists[:3]] == [
            ["pending", "failed", "failed", "completed"],
            ["preparing", "cancelled", "failed", "succeeded"],
            ["validating_files", "cancelled", "failed", "succeeded"],
        ]
        assert listed[2].reason == runs[1]["error"]["message"] and "has no rows" in listed[2].reason

        other = world.keys.add("other")
        assert [await rows_of(http, path, other) for path in LISTS] == [[]] * 4
        names = [own_job, *(name for job in listed for name in (job.job_id, job.job_id[:6], job.record_id, job.name))]
        for name in (*names, *(run["id"] for run in runs)):
            for path in LISTS:
                assert (await http.get(f"{path}/{name}", headers={"x-api-key": other})).status_code == 404
            assert not (await http.get(f"/jobs?after={name}", headers={"x-api-key": other})).is_success
        assert (await http.get(f"/jobs/{own_job}")).status_code == 404

        http.headers["x-api-key"] = world.keys.add("owner", sees_all=True)
        assert [len(await rows_of(http, path)) for path in LISTS] == [5, 0, 0, 5]
        for row in await rows_of(http, "/jobs"):
            assert all([(await http.get(f"{path}/{row['job_id']}")).is_success for path in ("/jobs", "/studio/runs")])


@pytest.mark.parametrize("order", ["desc", "asc"])
async def test_pages_continue_after_their_runs_were_deleted(tmp_path, monkeypatch, autojump_clock, order):
    async with runs_world(tmp_path, monkeypatch) as world, world.gateway() as http:
        runs = KeyRuns(world.keys, world.keys.authenticate(world.secret))
        run_ids = [add_run(runs, {"model": "a", "data": "b"}, metadata={"odd": str(n % 2)}).id for n in range(7)]
        run_ids = run_ids if order == "asc" else run_ids[::-1]
        page = (await http.get(f"/fine_tuning/jobs?limit=2&order={order}&metadata[odd]=1")).json()
        assert ([row["id"] for row in page["data"]], page["has_more"]) == (run_ids[1:4:2], True)
        first, second = await rows_of(http, "/jobs?limit=2")
        assert await rows_of(http, f"/jobs?limit=1&after={first['job_id']}") == [second]
        seen = []
        page = {"has_more": True, "last_id": ""}
        while page["has_more"]:
            page = (await http.get(f"/runs?limit=3&order={order}&after={page['last_id']}")).json()
            seen += [(await http.delete(f"/runs/{row['id']}")).json()["id"] for row in page["data"]]
        assert seen == run_ids and [await rows_of(http, path) for path in LISTS] == [[]] * 4


async def test_only_runs_of_the_jobs_api_make_room_in_a_full_store(tmp_path, monkeypatch, autojump_clock):
    for module in ("runs.runner", "files.record_store"):
        monkeypatch.setattr(f"cyxnode.gateway.{module}.RECORDS_MAX", 2)
    async with runs_world(tmp_path, monkeypatch) as world, world.gateway() as http:
        runs = KeyRuns(world.keys, world.keys.authenticate(world.secret))
        kept, _ = (add_run(runs, {"model": "a"}, route=route) for route in ("runs", "jobs"))
        run = await run_with(http, await start_run(http))
        assert "limit of 2" in (await http.post("/runs", json=run["given"])).text
        assert [row["id"] for row in await rows_of(http, "/runs")] == [run["id"], kept.id]
        assert len(await rows_of(http, "/jobs")) == 2


async def test_the_run_of_a_removed_key_is_left_to_its_job(tmp_path, monkeypatch, autojump_clock):
    async with runs_world(tmp_path, monkeypatch) as world:
        async with world.gateway() as http:
            await run_with(http, await start_run(http, max_steps=400), "jobs")
            await start_run(http)
        world.keys.remove("test")
        async with world.gateway():
            (entry,) = world.session.job_index.newest(Selection(), -1)
            assert entry.numbers and not entry.is_led


async def test_a_continued_run_knows_its_parent_and_outlives_it(tmp_path, monkeypatch, autojump_clock):
    async def capture(_, task):
        captured = await world.capture(task)
        return replace(captured, request=replace(captured.request, adapter='{"config": {"r": 2}}'))

    async with runs_world(tmp_path, monkeypatch) as world, world.gateway() as http:
        monkeypatch.setattr(CaptureProcess, "capture", capture)
        parent = await run_with(http, await start_run(http, save_steps=10, run_name="Модель 1"))
        download = await http.get(f"/studio/runs/{parent['id']}/output")
        assert download.headers["content-disposition"].endswith("UTF-8''%D0%BC%D0%BE%D0%B4%D0%B5%D0%BB%D1%8C-1.zip")
        child = await run_with(http, await start_run(http, adapter=parent["checkpoints"][0]["result_file"]))
        path = f"/studio/runs/{child['id']}"
        assert child["parent"] == parent["id"]
        assert (await http.get(path)).json()["parent"] == {"id": parent["id"], "name": "Модель 1"}
        weights = await trio.Path(world.captured[-1].spec.adapter, WEIGHTS).read_bytes()

        await http.delete(f"/studio/runs/{parent['id']}")
        assert (await http.get(path)).json()["parent"] == {"id": None, "name": "a deleted run"}
        record = RunRecord.open(tmp_path, world.session.job_index.find_record(child["jobs"][0]).id)
        assert (start_of(record) / WEIGHTS).read_bytes() == weights
        duplicate = await http.post("/runs", json=(await http.post(f"{path}/draft")).json()["settings"])
        assert (await run_with(http, duplicate.json()["id"]))["status"] == "succeeded"
        assert await trio.Path(world.captured[-1].spec.adapter, WEIGHTS).read_bytes() == weights


@pytest.mark.parametrize("key", ["", "digest"])
@pytest.mark.parametrize(
    "filters",
    [
        {},
        {"has_alias": True},
        {"is_tuning": True},
        {"kind": "train", "is_open": True},
        {"has_alias": True, "name": "a"},
    ],
    ids=str,
)
def test_the_work_for_a_first_page_does_not_grow_with_other_records(tmp_path, key, filters):
    def instructions_after(other_count):
        for _ in range(other_count):
            records.create(key=key if filters else "other", name="b", alias="run-0" * ("name" in filters), ending=ended)
        with records._database.transaction() as connection:
            connection.set_progress_handler(lambda: steps.append(0), 1)
        steps.clear()
        assert len(records.newest(Selection(key=key, **filters), 20)) == 3
        return len(steps)

    steps = []
    ended = Ending(Outcome.FAILED, 0)
    records = JobRecords(tmp_path, in_memory=True)
    for _ in range(3):
        records.create(key=key, name="a", alias="ftjob-0", is_led=True)
    assert 2 * instructions_after(5) > instructions_after(500)
