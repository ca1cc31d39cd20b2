"""Tests how a user renames, deletes and continues runs, in front of simulated nodes."""

import pytest
import trio

from cyxnode.client.requester.progress import JobProgress
from cyxnode.executor.inprocess.hash_chain import broken_data
from cyxnode.executor.inprocess.simulated import simulated_order
from cyxnode.node.status.page.web import STATUS_PATH
from cyxnode.protocol.evidence.receipt import verify_receipt
from cyxnode.scheduler.buyer.log import checks
from cyxnode.scheduler.buyer.request import JobRequest, Stage
from support.gateway.runs_world import run_with, runs_world, simulated_request, start_run, upload

pytestmark = pytest.mark.slow


async def rename(http, run_id, name):
    return await http.put(f"/studio/runs/{run_id}/name", json={"name": name})


async def names_of(http, run):
    paths = (f"/runs/{run['id']}", f"/studio/runs/{run['id']}", f"/jobs/{run['jobs'][0]}")
    return {(await http.get(path)).json()["name"] for path in paths}


async def test_a_run_has_one_name_which_can_change_while_it_runs(tmp_path, monkeypatch, autojump_clock):
    async with runs_world(tmp_path, monkeypatch) as world:
        async with world.gateway() as http:
            run = await run_with(http, await start_run(http, max_steps=400), "jobs")
            assert await names_of(http, run) == {f"tiny-{run['id'][-6:]}"}
            assert (await rename(http, run["id"], " My Run ")).is_success
            other_id = await start_run(http)
            for name, status in (("My Run", 409), (" ", 400), ("a\nb", 400), ("a" * 65, 400)):
                refusal = await rename(http, other_id, name)
                assert (refusal.status_code, refusal.json()["error"]["param"]) == (status, "name")
            assert (await rename(http, other_id, "before its job")).is_success
            assert await names_of(http, await run_with(http, other_id)) == {"before its job"}
            await run_with(http, run["id"])
        async with world.gateway() as http:
            assert await names_of(http, run) == {"My Run"}
            assert world.session.job_index.find("My Run").name == run["jobs"][0]
            assert (await http.get(f"/studio/runs/{run['id']}")).json()["result"]["filename"] == "my-run.zip"


async def test_a_deleted_run_leaves_only_its_receipt_and_its_uploads(tmp_path, monkeypatch, autojump_clock):
    async with runs_world(tmp_path, monkeypatch) as world, world.gateway() as http:
        run_id = await start_run(http, save_steps=10)
        assert (await http.delete(f"/studio/runs/{run_id}")).status_code == 409
        run = await run_with(http, run_id)
        (job,) = run["jobs"]
        successor_id = await start_run(http, adapter=run["result_files"][0])
        assert "is being continued" in (await http.delete(f"/studio/runs/{run_id}")).text
        (successor_job,) = (await run_with(http, successor_id))["jobs"]
        for name in (run_id, successor_id):
            assert (await http.delete(f"/studio/runs/{name}")).json()["deleted"]
        assert (await http.get("/studio/runs")).json()["data"] == (await http.get("/runs")).json()["data"] == []
        assert {file["purpose"] for file in (await http.get("/files")).json()["data"]} == {"fine-tune"}
        assert verify_receipt((await http.get(f"/jobs/{job}/receipt")).json())
        assert "was deleted" in (await http.get(f"/jobs/{job}/result")).text
        summary = (await http.get(f"/jobs/{job}")).json()
        assert summary["is_deleted"] and summary["cost_micro_cyx"] > 0
    remaining_files = {path.name for pattern in ("results/*/*", "runs/*") for path in tmp_path.glob(pattern)}
    assert remaining_files == {f"{job}.receipt.json", f"{successor_job}.receipt.json"}


async def test_deleting_spares_the_folder_that_the_user_chose(tmp_path, monkeypatch, autojump_clock):
    async with runs_world(tmp_path / "home", monkeypatch) as world, world.gateway() as http:
        job = await world.session.submit(simulated_request(20), tmp_path / "mine")
        await world.session.result(job)
        http.headers["x-api-key"] = world.keys.add("owner", sees_all=True)
        assert (await http.delete(f"/studio/runs/{job}")).is_success
        assert (await http.get(f"/studio/runs/{job}")).status_code == 404
    assert (tmp_path / "mine" / f"{job}.safetensors").is_file()


async def test_only_an_added_key_has_a_quota(tmp_path, monkeypatch, autojump_clock):
    monkeypatch.setattr("cyxnode.gateway.files.files.FILES_MAX_BYTES", 5)
    monkeypatch.setattr("cyxnode.gateway.files.record_store.RECORDS_MAX", 1)
    async with runs_world(tmp_path, monkeypatch) as world, world.gateway() as http:
        refusal = await http.post("/files", data={"purpose": "batch"}, files={"file": ("a", b"123456")})
        assert "at most 5 bytes" in refusal.text
        http.headers["x-api-key"] = world.keys.add("owner", sees_all=True)
        assert await upload(http) != await upload(http)


async def test_continuing_a_cancelled_run_does_its_remaining_steps(tmp_path, monkeypatch, autojump_clock):
    async with runs_world(tmp_path, monkeypatch) as world, world.gateway() as http:
        run = await run_with(http, await start_run(http, max_steps=3_000, save_steps=250, epochs=40), "checkpoints")
        path = f"/studio/runs/{run['id']}"
        await trio.sleep(7)
        await world.session.cancel(run["jobs"][0])  # as `cyxnode job cancel` does
        run = await run_with(http, run["id"])
        assert run["outcome"] == "cancelled" and run["reason"]
        result = await world.session.result(run["jobs"][0])
        assert 250 < result.steps_done == result.receipt["total"]["units"]["paid"] < result.steps_ordered == 3_000
        draft = (await http.post(f"{path}/draft", json={"continues": True, "step": 250})).json()
        assert draft["settings"]["max_steps"] == 2_750 and "epochs" not in draft["settings"]
        settings = (await http.post(f"{path}/draft", json={"continues": True})).json()["settings"]
        rest = await run_with(http, (await http.post("/runs", json=settings)).json()["id"])
        assert (rest["outcome"], rest["steps"]) == ("completed", 3_000 - result.steps_done)


async def test_damaged_records_are_shown_and_can_be_deleted(tmp_path, monkeypatch, autojump_clock):
    async with runs_world(tmp_path, monkeypatch) as world, world.gateway() as http:
        run = await run_with(http, await start_run(http))
        job_log = world.session.job_index.find(run["jobs"][0])
        job_log.journal.note(checks.PREFIX + job_log.job + bytes(32), b"\xc1")
        assert (
            "jurors of a claim cannot be read" in (await http.get(f"/studio/runs/{run['id']}")).json()["warnings"][-1]
        )
        folder = next(tmp_path.rglob(f"run-requests/{run['id']}.json")).parents[1]
        status_url = http.base_url.join(STATUS_PATH)
        for route, record_id in [
            ("/studio/runs", run["id"]),
            ("/runs", (await run_with(http, await start_run(http)))["id"]),
            ("/files", run["result_files"][0]),
            ("/studio/chats", f"chat-{24 * '0'}"),
        ]:
            path = folder / route.rpartition("/")[2].replace("runs", "run-requests") / f"{record_id}.json"
            path.parent.mkdir(exist_ok=True)
            path.write_bytes(b"")
            assert (await http.get(route)).is_success
            assert record_id in (await http.get(status_url)).json()["notes"][-1]
            assert [(await http.delete(f"{route}/{record_id}")).status_code for _ in range(2)] == [200, 404]
            assert record_id not in str((await http.get(status_url)).json()["notes"])
            assert not list(path.parent.glob(f"{record_id}*"))


async def test_a_broken_job_has_failed_after_the_steps_that_it_computed(tmp_path, monkeypatch, autojump_clock):
    """The contract of such a job settles, and charges for further steps to cover the jurors' fees."""
    order, blobs = simulated_order(200, data=broken_data(3))
    async with runs_world(tmp_path, monkeypatch, nodes=2) as world, world.gateway():
        job = await world.session.submit(JobRequest.of_flat(order, blobs, work_mflop=50_000, state_bytes=300))
        result = await world.session.result(job)
        _, events = await world.session.events(job, 0)
    assert (result.outcome, result.steps_done) == ("failed", 2)
    assert result.receipt["total"]["units"]["paid"] > 2
    (last_stage,) = (event for event in events if isinstance(event, Stage) and event.outcome)
    assert JobProgress().stage_line(last_stage)[0] == "failed"
