"""Tests the routes of the Runs screen in front of simulated nodes."""

import shutil
from dataclasses import replace
from io import BytesIO
from zipfile import ZipFile

import pytest
import trio

from cyxnode.client.record.describing import spec_settings
from cyxnode.client.record.store import RunRecord
from cyxnode.client.requester.adapter import WEIGHTS, AdapterPlan
from cyxnode.executor.inprocess.hash_chain import Misbehavior
from cyxnode.gateway.routes.declaration import declared_in
from cyxnode.gateway.studio.runs import routes
from cyxnode.prepare.spec import FinetuneSpec
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.units import base58
from cyxnode.scheduler.juror import verification
from support.gateway.runs_world import run_with, runs_world, simulated_request, start_run

pytestmark = pytest.mark.slow


async def detail_of(http, run_id):
    return (await http.get(f"/studio/runs/{run_id}")).raise_for_status().json()


def owner_headers(world):
    return {"x-api-key": world.keys.add("owner", sees_all=True)}


async def test_the_shown_steps_are_those_that_the_juror_checked(tmp_path, monkeypatch, autojump_clock):
    tasks = {}
    task_type = verification.JudgingTask

    def recorded_task(claim, units, *rest):
        tasks[claim.root] = claim.units, units
        return task_type(claim, units, *rest)

    monkeypatch.setattr(verification, "JudgingTask", recorded_task)
    async with runs_world(tmp_path, monkeypatch, nodes=2) as world:
        async with world.gateway() as http:
            run_id = await start_run(http, max_steps=3_000, save_steps=250)
            await run_with(http, run_id, "checkpoints")
            juror = next(peer for peer in world.laptop.world.peers if peer is not world.laptop.worker())
            await trio.sleep(45)  # An instalment takes 30 s.
        await trio.sleep(600)  # The other claims are paid while the buyer is away.
        async with world.gateway() as http:
            await run_with(http, run_id)
            claims = (await detail_of(http, run_id))["claims"]
    steps_before = 0
    assert len(claims) > 3
    for index, (claim, (length, units)) in enumerate(zip(claims, tasks.values(), strict=True)):
        assert (claim["first_step"], claim["last_step"]) == (steps_before + 1, steps_before + length)
        assert claim["drawn_steps"] == (sorted(steps_before + unit for unit in units) if index < 2 else [])
        assert (claim["outcome"], [node["id"] for node in claim["approvers"]]) == ("jurors", [base58(juror.node_id)])
        steps_before += length
    assert [claims[index]["is_confirmed"] for index in (0, 2, -1)] == [True, False, True]


async def test_a_claim_that_cannot_be_recorded_is_still_delivered(tmp_path, monkeypatch, autojump_clock):
    def fail(*_):
        raise LocalError("no space left on device")

    monkeypatch.setattr("cyxnode.scheduler.buyer.purchase.claim_checks.write_check", fail)
    async with runs_world(tmp_path, monkeypatch, nodes=2) as world, world.gateway() as http:
        run = await detail_of(http, (await run_with(http, await start_run(http)))["id"])
        assert (run["outcome"], run["claims"], len(run["approvers"])) == ("completed", [], 1)


async def test_accepted_work_names_no_juror(tmp_path, monkeypatch, autojump_clock):
    async with runs_world(tmp_path, monkeypatch, nodes=2) as world, world.gateway() as http:
        run_id = await start_run(http, max_steps=400)
        await run_with(http, run_id, "jobs")
        await trio.sleep(5)
        assert (await detail_of(http, run_id))["decisions"] == []
        juror = next(peer for peer in world.laptop.world.peers if peer is not world.laptop.worker())
        world.laptop.world.network.kill(juror.node_id)
        await trio.sleep(150)
        (decision,) = (await detail_of(http, run_id))["decisions"]
        assert decision["choices"] == ["accept"]
        await http.post(f"/jobs/{decision['job_id']}/accept")
        await run_with(http, run_id)
        (claim,) = (await detail_of(http, run_id))["claims"]
        assert (claim["outcome"], claim["approvers"], claim["last_step"]) == ("buyer", [], 400)


async def test_a_stopped_run_shows_its_failed_claims_and_can_be_cancelled(tmp_path, monkeypatch, autojump_clock):
    async with runs_world(tmp_path, monkeypatch, nodes=2) as world, world.gateway() as http:
        for peer in world.laptop.world.peers[:2]:
            peer.compute.lies = Misbehavior(false_share=1.0)
        run_id = await start_run(http)
        await trio.sleep(120)
        run = await detail_of(http, run_id)
        assert [(claim["outcome"], claim["approvers"]) for claim in run["claims"]] == [("failed", [])] * 2
        assert [(entry["choices"], entry["can_change_terms"]) for entry in run["decisions"]] == [(["retry"], True)]
        await http.post(f"/studio/runs/{run_id}/cancel")
        await trio.sleep(120)
        (row,) = (await http.get("/studio/runs")).json()["data"]
        assert (row["id"], row["outcome"]) == (run_id, "cancelled")


async def test_a_run_is_continued_by_its_own_key_only(tmp_path, monkeypatch, autojump_clock):
    async with runs_world(tmp_path, monkeypatch) as world, world.gateway() as http:
        run = await run_with(http, await start_run(http, rank=4, save_steps=10, run_name="a"))
        path = f"/studio/runs/{run['id']}"
        assert (await detail_of(http, run["jobs"][0]))["actions"] == ["delete", "duplicate", "continue"]
        assert (await http.post(f"{path}/draft")).json()["settings"] == run["given"] | {"run_name": "a-v2"}
        settings = (await http.post(f"{path}/draft", json={"continues": True, "step": 10})).json()["settings"]
        continued = await run_with(http, (await http.post("/runs", json=settings)).json()["id"], "settings")
        assert continued["settings"]["adapter"] == run["checkpoints"][0]["result_file"] and "rank" not in settings
        assert (await http.get(f"{path}/output?step=11")).status_code == 404
        assert (await http.post(f"{path}/exports")).status_code == 403
        await http.delete(f"/files/{run['given']['data']}")
        assert "Choose data again" in (await http.post(f"{path}/draft")).json()["notes"][0]

        http.headers["x-api-key"] = world.keys.add("other")
        assert (await http.get("/studio/runs")).json()["data"] == []
        for method, route in [(declaration.method, declaration.path) for declaration in declared_in([routes])][1:]:
            for name in (run["id"], *run["jobs"]):
                response = await http.request(method, route.removeprefix("/v1").format(name=name))
                assert response.status_code == (403 if "exports" in route else 404)


async def test_the_owner_sees_detached_and_older_jobs_of_other_programs(tmp_path, monkeypatch, autojump_clock):
    data = tmp_path / "chats.jsonl"
    data.write_text('{"text": "a"}')
    spec = FinetuneSpec(model="me/Tiny", data=str(data), rank=4, output="here")
    record = RunRecord.create(tmp_path)
    record.set_settings(spec_settings(spec, spec.resolved(objective="sft")))
    request = record.attach(replace(simulated_request(400), adapter=AdapterPlan({}).encode()))
    async with runs_world(tmp_path, monkeypatch) as world:
        async with world.gateway():
            job = await world.session.submit(request)
            await trio.sleep(10)
        await trio.sleep(200)
        async with world.gateway() as http:
            path = f"/studio/runs/{job}"
            assert (await http.get(path)).status_code == 404
            http.headers.update(owner_headers(world))
            assert "follow" in (await detail_of(http, job))["actions"]
            await http.post(f"{path}/follow")
            await trio.sleep(60)
            run = await detail_of(http, job)
            assert (run["outcome"], run["data"], run["chat_model"]) == ("completed", "chats.jsonl", job)
            archive = ZipFile(BytesIO((await http.get(f"{path}/output")).content))
            assert archive.read(WEIGHTS) == bytes((await world.session.result(job)).weights)
            refusal = await http.post(f"{path}/exports", json={"weight_type": "q8_0"})
            assert refusal.json()["error"]["param"] == "weight_type"

            draft = (await http.post(f"{path}/draft", json={"continues": True})).json()
            assert draft == (await http.post(f"{path}/draft", json={"continues": True})).json()
            assert (await http.get(f"/files/{draft['settings']['data']}/content")).text == '{"text": "a"}'
            continued = await run_with(http, (await http.post("/runs", json=draft["settings"])).json()["id"])
            assert continued["status"] == "succeeded"
            data.write_text('{"text": "b"}')
            assert "has changed" in (await http.post(f"{path}/draft")).json()["notes"][0]

            (record.folder / "record.sqlite3").unlink()
            assert "record.sqlite3" in (await detail_of(http, job))["notes"][0]
            shutil.rmtree(record.folder)
            assert (await detail_of(http, job))["settings"] is None
            curves = (await http.get(f"{path}/curves")).json()
            assert curves["is_thinned"] and curves["curves"]["loss"]["steps"]
            assert "settings not recorded" in (await http.post(f"{path}/draft")).text
            rows = (await http.get("/studio/runs")).json()["data"]
            assert sorted(row["id"] for row in rows) == sorted([job, continued["id"]])
            assert (await http.get("/studio/runs?limit=1")).json()["has_more"]
