"""Tests that the fine-tuning jobs which earlier releases stored are still shown and completed."""

import json
from io import BytesIO
from zipfile import ZipFile

import pytest
import trio

from cyxnode.client.requester.adapter import CONFIG
from cyxnode.client.requester.session import JobSession
from support.gateway.runs_world import run_with, runs_world, simulated_request, upload

pytestmark = pytest.mark.slow
JOB_ID = "ftjob-" + 24 * "0"
HYPERPARAMETERS = {"n_epochs": 2, "batch_size": "auto", "learning_rate_multiplier": 0.7}
FIRST_FIELDS = {
    "id": JOB_ID, "model": "me/tiny", "training_file": "file-1", "validation_file": None, "created_at": 5,
    "hyperparameters": HYPERPARAMETERS, "seed": 7, "budget": "2.5",
}  # fmt: skip


def store_older(world, **documents):
    folder = world.keys.folder_of(world.keys.authenticate(world.secret)) / "tunings"
    (folder / f"{JOB_ID}.order").mkdir(parents=True)
    (folder / f"{JOB_ID}.order" / CONFIG).write_text('{"r": 3}')
    for suffix, document in documents.items():
        (folder / f"{JOB_ID}.{suffix}").write_text(json.dumps(document) + "\n")


async def test_a_finished_job_is_shown_as_it_was_stored(tmp_path, monkeypatch, autojump_clock):
    job = FIRST_FIELDS | {
        "method": {"type": "dpo", "supervised": None, "dpo": {"hyperparameters": HYPERPARAMETERS | {"beta": 0.3}}},
        "validation_file": "file-2", "max_cost": "4", "terms": {"budget": 2.5, "max_cost": 4, "region": "eu"},
        "eval_steps": 2.0, "save_steps": "epoch", "best": True, "best_step": 4, "starting_file": None,
        "status": "succeeded", "contract": "DfRvnfeo", "result_files": ["file-3"], "finished_at": 9, "error": None,
        "fine_tuned_model": "ft:tiny:a:00000000", "metadata": {"team": "b"}, "suffix": "a", "precision": "bf16",
    }  # fmt: skip
    event = {
        "created_at": 6, "message": "step 4", "level": "info", "type": "metrics", "data": {"step": 4},
        "object": "fine_tuning.job.event", "id": "ftevent-1",
    }  # fmt: skip
    checkpoint = {
        "id": "ftckpt-1", "created_at": 7, "fine_tuned_model_checkpoint": "ft:tiny:a:00000000:ckpt-step-4",
        "fine_tuning_job_id": JOB_ID, "step_number": 4, "metrics": {"step": 4, "train_loss": 0.5},
        "result_file": "file-4", "object": "fine_tuning.job.checkpoint",
    }  # fmt: skip
    async with runs_world(tmp_path, monkeypatch) as world:
        store_older(world, json=job, events=event, checkpoints=[checkpoint])
        async with world.gateway() as http:
            (listed_job,) = (await http.get("/fine_tuning/jobs")).json()["data"]
            assert {name: listed_job[name] for name in job} == job
            assert (await http.get(f"/fine_tuning/jobs/{JOB_ID}/events")).json()["data"] == [event]
            assert (await http.get(f"/fine_tuning/jobs/{JOB_ID}/checkpoints")).json()["data"] == [checkpoint]
            await http.delete(f"/runs/{JOB_ID}")
        async with world.gateway() as http:
            assert (await http.get("/fine_tuning/jobs")).json()["data"] == []


async def test_a_job_that_was_not_submitted_yet_is_captured_with_its_settings(tmp_path, monkeypatch, autojump_clock):
    async with runs_world(tmp_path, monkeypatch) as world:
        async with world.gateway() as http:
            store_older(world, json=FIRST_FIELDS | {"training_file": await upload(http)})
        async with world.gateway() as http:
            settings = (await run_with(http, JOB_ID, "result_files"))["settings"]
    assert [settings[name] for name in ("epochs", "learning_rate", "seed", "budget")] == [2, 0.00014, 7, "2.5"]


async def test_a_running_job_delivers_its_adapter(tmp_path, monkeypatch, autojump_clock):
    async with runs_world(tmp_path, monkeypatch) as world:
        monkeypatch.setattr(JobSession, "_with_record", lambda _, request: request)
        async with world.gateway():
            contract = await world.session.submit(simulated_request(600, 250))
            await trio.sleep(20)
        store_older(world, json=FIRST_FIELDS | {"contract": contract, "status": "running"})
        async with world.gateway() as http:
            run = await run_with(http, JOB_ID, "result_files")
            assert [checkpoint["step"] for checkpoint in run["checkpoints"]] == [250, 500, 600]
            archive = ZipFile(BytesIO((await http.get(f"/files/{run['result_files'][0]}/content")).content))
            assert json.loads(archive.read(CONFIG)) == {"r": 3}
            assert "completed" in (await http.get(f"/fine_tuning/jobs/{JOB_ID}/events")).text
