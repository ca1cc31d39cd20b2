"""The studio leaves trained prompts out of an evaluation, and does not forget one that was interrupted."""

import json
from dataclasses import replace

import pytest
import trio

from cyxnode.gateway.capture.child import ModelService
from cyxnode.gateway.capture.process import CaptureProcess
from cyxnode.gateway.studio.runs.evaluations import Evaluations
from cyxnode.prepare.datasets.eval_cases import KEY_BYTES
from cyxnode.protocol.errors import LocalError
from support.gateway.runs_world import HELD_OUT, run_with, runs_world, start_run, upload
from support.gateway.scripted_evaluations import answer_evaluations

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def echoing_model(monkeypatch):
    answer_evaluations(monkeypatch, lambda model, task: task.prompts[0])


async def test_trained_prompts_are_left_out_and_alone_give_no_score(tmp_path, monkeypatch, autojump_clock):
    async def capture(_, task):
        keys = b"".join(sorted(case.key.to_bytes(KEY_BYTES) for case in HELD_OUT[:3]))
        return replace(await world.capture(task), trained_keys=keys)

    async def call_once(_, method, *arguments):
        return getattr(ModelService(), method)(*arguments)

    async def evaluated(letters):
        rows = "\n".join(json.dumps({"prompt": letter, "completion": letter}) for letter in letters)
        await http.post(f"{path}/evaluation", json={"data": await upload(http, "test.jsonl", rows.encode())})
        await trio.sleep(10)
        return (await http.get(f"{path}/evaluation")).json()

    async with runs_world(tmp_path, monkeypatch) as world, world.gateway() as http:
        monkeypatch.setattr(CaptureProcess, "capture", capture)
        monkeypatch.setattr(CaptureProcess, "call_once", call_once)
        path = f"/studio/runs/{(await run_with(http, await start_run(http)))['id']}"
        state = await evaluated("ABC")
        assert state["result"] is None and "was trained on the prompts of test.jsonl" in state["error"]
        assert (await http.get(path)).json()["quality"]["figures"] == []
        result = (await evaluated("abcde"))["result"]
        assert {row["prompt"] for row in result["rows"]} == {"d", "e"} and "3 of 5" in result["notes"][1]


async def test_the_base_chooses_among_the_classes_of_the_training(tmp_path, monkeypatch, autojump_clock):
    async def capture(_, task):
        return replace(await world.capture(task), trained_keys=b"", classes=("z",))

    def answer(model, task):
        assert task.turns[0].text == "Be brief." and bool(task.form) == model.endswith(":base")
        return '"a"' if task.form else task.prompts[0]

    answer_evaluations(monkeypatch, answer)
    async with runs_world(tmp_path, monkeypatch) as world, world.gateway() as http:
        monkeypatch.setattr(CaptureProcess, "capture", capture)
        run = await run_with(http, await start_run(http, hold_out=True, system="Be brief."))
        await http.post(path := f"/studio/runs/{run['id']}/evaluation", json={})
        await trio.sleep(10)
        result = (await http.get(path)).json()["result"]
    assert (result["tuned"]["correct"], result["base"]["correct"], result["classes"]) == (10, 1, [*"abcdefghijz"])
    assert "the run's system message" in result["base_prompting"]


async def test_an_evaluation_that_a_restart_ends_is_reported(tmp_path, monkeypatch, autojump_clock):
    async with runs_world(tmp_path, monkeypatch) as world:
        async with world.gateway() as http:
            path = f"/studio/runs/{(await run_with(http, await start_run(http, hold_out=True)))['id']}/evaluation"
            await http.post(path, json={})
            await trio.sleep(2)
        async with world.gateway() as http:
            assert "interrupted" in (await http.get(path)).json()["error"]
            await http.post(path, json={})
            await trio.sleep(10)
            state = (await http.get(path)).json()
            assert state["result"] and not state["error"]


async def test_an_evaluation_that_failed_is_not_called_interrupted(tmp_path, monkeypatch, autojump_clock):
    async def refuse(*_):
        raise LocalError("has no prompts", field="data", fix="give some")

    monkeypatch.setattr(Evaluations, "_read", refuse)
    async with runs_world(tmp_path, monkeypatch) as world:
        async with world.gateway() as http:
            path = f"/studio/runs/{(await run_with(http, await start_run(http)))['id']}/evaluation"
            await http.post(path, json={"data": await upload(http, "test.jsonl", b"{}")})
            await trio.sleep(2)
            assert "has no prompts" in (await http.get(path)).json()["error"]
        async with world.gateway() as http:
            assert not (await http.get(path)).json()["error"]


async def test_each_score_is_kept_with_its_source_and_rows(tmp_path, monkeypatch, autojump_clock):
    async def call_once(_, method, *arguments):
        return getattr(ModelService(), method)(*arguments)

    async def scores_after(name=None, letters=""):
        rows = "\n".join(json.dumps({"prompt": letter, "completion": letter}) for letter in letters)
        await http.post(f"{path}/evaluation", json={"data": await upload(http, name, rows.encode())} if name else {})
        await trio.sleep(60)
        quality = (await http.get(path)).json()["quality"]
        assert "exact match on 10 rows of the validation set is" in quality["summary"]
        return [figure["origin"] for figure in quality["figures"] if figure["origin"]]

    monkeypatch.setattr(CaptureProcess, "call_once", call_once)
    async with runs_world(tmp_path, monkeypatch) as world, world.gateway() as http:
        path = f"/studio/runs/{(await run_with(http, await start_run(http, hold_out=True)))['id']}"
        held_out = "10 rows of the validation set"
        assert await scores_after() == [held_out]
        assert await scores_after("test.jsonl", "xyz") == [held_out, "3 rows of test.jsonl"]
        assert await scores_after("test.jsonl", "uv") == [held_out, "3 rows of test.jsonl", "2 rows of test.jsonl"]
        assert await scores_after("same.jsonl", "vu") == [held_out, "3 rows of test.jsonl", "2 rows of same.jsonl"]
