"""Tests the life of a run over HTTP: its record, rerun, cancellation, restart, budget and privacy."""

import hashlib
import shutil
import tomllib
from dataclasses import replace
from io import BytesIO
from pathlib import Path
from zipfile import ZipFile

import pytest
import trio

from cyxnode.client.requester.adapter import WEIGHTS
from cyxnode.gateway.auth.budgets import Budgets
from cyxnode.gateway.runs.active import ActiveRun
from cyxnode.prepare.spec import FinetuneSpec
from cyxnode.scheduler.buyer.log.phases import Outcome
from support.gateway.runs_world import run_with, runs_world, start_run

pytestmark = pytest.mark.slow
DIGITS_GRAPH = Path(__file__).parents[4] / "examples" / "digits_cnn.json"


async def test_a_run_keeps_its_settings_and_is_repeated_with_changes(tmp_path, monkeypatch, autojump_clock):
    async with runs_world(tmp_path, monkeypatch) as world, world.gateway() as http:
        run = await run_with(http, await start_run(http, lora={"r": 4}, seed=9), "result_files")
        path = f"/runs/{run['id']}"
        settings = run["settings"]
        assert (settings["rank"], settings["learning_rate"], settings["data"]) == (4, 2e-4, run["given"]["data"])
        assert run["data_hashes"]["data"] == "sha256:" + hashlib.sha256(b'{"text": "a"}').hexdigest()
        await trio.sleep(60)  # of virtual time, in which the key is charged
        job = (await http.get(f"/jobs/{run['jobs'][0]}")).json()
        assert job["settings"] == settings
        assert Budgets(world.keys).spent(world.keys.authenticate(world.secret)).total == job["cost_micro_cyx"] > 0
        archive = ZipFile(BytesIO((await http.get(f"/files/{run['result_files'][0]}/content")).content))
        assert FinetuneSpec.parse(tomllib.loads(archive.read("run.toml").decode())).given() == settings
        tuning = (await http.get(f"/fine_tuning/jobs/{run['id']}")).json()
        assert tuning["settings"] == settings and "stop_on_dead_gradient" in settings
        assert tuning["hyperparameters"] == {"n_epochs": 3, "batch_size": "auto", "learning_rate_multiplier": 1}

        events = (await http.get(f"{path}/events")).json()["data"]
        assert (await http.get(f"{path}/events?after={events[2]['number']}")).json()["data"] == events[3:]
        assert (await http.get(f"{path}/curves?node=-1")).json()["error"]["param"] == "node"

        for changes in ({"output": "here"}, {"data": str(tmp_path)}, {"learning_rat": 1}):
            assert (await http.post(f"{path}/rerun", json=changes)).json()["error"]["param"] in changes
        repeated = (await http.post(f"{path}/rerun", json={"lr": 0.01})).json()
        repeated = await run_with(http, repeated["id"], "settings")
        assert repeated["settings"] == settings | {"learning_rate": 0.01}
        assert repeated["given"] == run["given"] | {"learning_rate": 0.01}
        assert (await http.delete(f"/runs/{repeated['id']}")).status_code == 409

        await trio.Path(world.captured[0].spec.data).write_text('{"text": "b"}')
        changed = await run_with(http, (await http.post(f"{path}/rerun")).json()["id"])
        assert (changed["error"]["param"], changed["jobs"]) == ("data", [])

        other_key = {"x-api-key": world.keys.add("other")}
        assert (await http.get("/runs", headers=other_key)).json()["data"] == []
        for route in ("GET ", "DELETE ", "GET /events", "GET /curves", "POST /rerun", "POST /cancel"):
            method, ending = route.split(" ")
            assert (await http.request(method, path + ending, headers=other_key)).status_code == 404
        assert (await http.get(f"/jobs/{job['job_id']}/curves", headers=other_key)).status_code == 404
        assert (await http.delete(path)).json()["deleted"]
        assert (await http.get(path)).status_code == 404


async def test_checkpoints_are_listed_when_paid_and_a_restart_loses_none(tmp_path, monkeypatch, autojump_clock):
    async with runs_world(tmp_path, monkeypatch) as world:
        async with world.gateway() as http:
            run_id = await start_run(http, max_steps=1_800, save_steps=250)
            assert (await run_with(http, run_id, "checkpoints"))["status"] == "running"
            early = (await http.get(f"/fine_tuning/jobs/{run_id}/checkpoints")).json()["data"][-1]
        async with world.gateway() as http:
            assert (await run_with(http, run_id))["status"] == "succeeded"
            final = (await http.get(f"/fine_tuning/jobs/{run_id}/checkpoints")).json()["data"]
            assert [checkpoint["step_number"] for checkpoint in final] == [1_800, *range(1_750, 0, -250)]
            assert final[-1]["id"] == early["id"]
            assert len((await http.get("/files?purpose=fine-tune-results")).json()["data"]) == len(final) + 1
            assert len(world.captured) == 1

            name = early["fine_tuned_model_checkpoint"]
            assert name == f"ft:tiny:cyxnode:{run_id[-8:]}:ckpt-step-250"
            continued = await run_with(http, await start_run(http, adapter=name), "settings")
            assert continued["settings"]["adapter"] == early["result_file"]
            archive = ZipFile(BytesIO((await http.get(f"/files/{early['result_file']}/content")).content))
            weights = trio.Path(world.captured[-1].spec.adapter, WEIGHTS)
            assert await weights.read_bytes() == archive.read(WEIGHTS)

            body = {"model": name, "data": continued["given"]["data"]}
            other_key = {"x-api-key": world.keys.add("other")}
            assert "has not fine-tuned" in (await http.post("/runs", json=body, headers=other_key)).text
            assert (await http.post("/runs", json=body | {"model": name + "1"})).status_code == 404
            await http.delete(f"/files/{early['result_file']}")
            assert "was deleted" in (await http.post("/runs", json=body)).text
            assert not await weights.exists()


async def test_a_cancelled_run_keeps_what_was_paid_even_across_a_restart(tmp_path, monkeypatch, autojump_clock):
    async with runs_world(tmp_path, monkeypatch) as world:
        async with world.gateway() as http:
            unstarted_id = await start_run(http)
            await trio.sleep(1)
            await http.post(f"/runs/{unstarted_id}/cancel")
            run_id = await start_run(http, max_steps=1_800, save_steps=250)
            await run_with(http, run_id, "checkpoints")
            assert (await http.post(f"/fine_tuning/jobs/{run_id}/cancel")).json()["status"] == "cancelled"
        async with world.gateway() as http:
            run = await run_with(http, run_id, "result_files")
            assert run["status"] == "cancelled"
            assert run["checkpoints"][-1]["step"] < 1_800
            unstarted = await run_with(http, unstarted_id)
            assert (unstarted["status"], unstarted["jobs"], unstarted["error"]) == ("cancelled", [], None)


async def test_a_resumed_run_delivers_although_its_record_s_folder_is_gone(tmp_path, monkeypatch, autojump_clock):
    async with runs_world(tmp_path, monkeypatch) as world:
        async with world.gateway() as http:
            run_id = await start_run(http, max_steps=1_800, save_steps=250)
            await run_with(http, run_id, "checkpoints")
        shutil.rmtree(world.session.folder / "runs")
        async with world.gateway() as http:
            run = await run_with(http, run_id)
            assert (run["status"], len(run["result_files"])) == ("succeeded", 1)


@pytest.mark.parametrize("outcome_of_job", [Outcome.COMPLETED, Outcome.FAILED])
async def test_a_run_that_is_cancelled_while_its_result_is_stored_stays_cancelled(
    tmp_path, monkeypatch, autojump_clock, outcome_of_job
):
    conclude = ActiveRun._conclude

    async def conclude_after_cancel(active_run, outcome):
        await active_run.cancel()
        await conclude(active_run, replace(outcome, result=replace(outcome.result, outcome=outcome_of_job)))

    monkeypatch.setattr(ActiveRun, "_conclude", conclude_after_cancel)
    async with runs_world(tmp_path, monkeypatch) as world, world.gateway() as http:
        run = await run_with(http, await start_run(http), "finished_at")
        assert (run["status"], len(run["result_files"])) == ("cancelled", 1)


async def test_a_restart_cancels_the_jobs_of_a_run_on_several_nodes(tmp_path, monkeypatch, autojump_clock):
    async with runs_world(tmp_path, monkeypatch) as world:
        async with world.gateway() as http:
            run_id = await start_run(http, max_steps=1_800, save_steps=250, nodes=1)
            (job,) = (await run_with(http, run_id, "checkpoints"))["jobs"]
        async with world.gateway() as http:
            assert "restarted" in (await run_with(http, run_id))["error"]["message"]
            assert (await world.session.ended(job)).phase.value == "cancelled"


@pytest.mark.parametrize("settings", [{"budget": 50}, {"budget": 2, "nodes": 2}])
async def test_a_keys_budget_must_cover_all_jobs_before_the_first_is_placed(
    tmp_path, monkeypatch, autojump_clock, settings
):
    async with runs_world(tmp_path, monkeypatch) as world, world.gateway() as http:
        http.headers["x-api-key"] = world.keys.add("small", budget=10_000_000)
        run = await run_with(http, await start_run(http, **settings))
        assert "small has 10" in run["error"]["message"]
        assert [job["job_ids"] for job in (await http.get("/jobs")).json()["data"]] == [[]]


async def test_a_graph_job_that_got_no_job_id_is_not_kept(tmp_path, monkeypatch, autojump_clock):
    graph = DIGITS_GRAPH.read_text()
    body = {"model_definition": graph, "dataset_uri": "digits"}
    async with runs_world(tmp_path, monkeypatch) as world:
        async with world.gateway() as http:
            http.headers["x-api-key"] = world.secret = world.keys.add("small", budget=10_000_000)
            assert (await http.post("/jobs", json=body | {"budget": 50})).status_code == 402
            with trio.move_on_after(1):  # The gateway stops during the capture, and the client will send it again.
                await http.post("/jobs", json=body)
            assert len((await http.get("/runs")).json()["data"]) == 1
        async with world.gateway() as http:
            assert (await http.get("/runs")).json()["data"] == []


@pytest.mark.parametrize("choice", [{}, {"stop_on_dead_gradient": True}, {"stop_on_dead_gradient": False}])
async def test_a_run_shows_the_rule_for_dead_steps_that_applied_and_a_rerun_does_not_choose_it(
    tmp_path, monkeypatch, autojump_clock, choice
):
    async with runs_world(tmp_path, monkeypatch) as world, world.gateway() as http:
        run = await run_with(http, await start_run(http, **choice), "result_files")
        job = (await http.get(f"/jobs/{run['jobs'][0]}")).json()
        (listed_run,) = (await http.get("/runs")).json()["data"]
        stops = choice.get("stop_on_dead_gradient", False)  # This network has no jury.
        assert [view["settings"]["stop_on_dead_gradient"] for view in (run, job, listed_run)] == [stops] * 3
        await run_with(http, (await http.post(f"/runs/{run['id']}/rerun")).json()["id"], "settings")
        assert world.captured[-1].spec.given().get("stop_on_dead_gradient") == choice.get("stop_on_dead_gradient")
