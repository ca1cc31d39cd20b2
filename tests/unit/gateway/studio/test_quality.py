"""What a run's page says about its quality, and the evaluation of its held-out prompts."""

from dataclasses import replace
from types import SimpleNamespace

import numpy as np
import pytest
import trio

from cyxnode.client.requester.run_files import find_job
from cyxnode.client.requester.session import JobSession
from cyxnode.executor.data.columns import Columns
from cyxnode.gateway.auth.keys import Keys
from cyxnode.gateway.capture.process import CaptureProcess
from cyxnode.gateway.runs.adapters import store_adapter
from cyxnode.gateway.runs.key_models import KeyModels, StoredAdapters
from cyxnode.gateway.runs.stored import KeyRuns
from cyxnode.gateway.studio.runs.quality import validation_quality
from cyxnode.ledger.journal import MemoryJournal
from cyxnode.prepare.datasets.guessing import guessing_metrics
from cyxnode.prepare.datasets.preprocessing import ColumnEncoding, Preprocessing
from cyxnode.scheduler.buyer.log.phases import Outcome
from cyxnode.scheduler.contract.start_comparison import StartComparison
from support.gateway.runs_world import run_with, runs_world, start_run
from support.gateway.scripted_evaluations import answer_evaluations
from support.gateway.stored_runs import add_run
from support.serving.scripted_hosts import save_adapter


def warnings_of(losses, guessing=None, best_step=None, **metrics):
    validations = {step: {"loss": loss, **metrics} for step, loss in enumerate(losses)}
    return " ".join(validation_quality(validations, guessing or {}, best_step, Outcome.COMPLETED).warnings)


def test_a_graph_is_compared_with_the_majority_class_or_the_mean():
    train, validation = (Columns({"y": np.array(values)}) for values in ([1, 1, 4], 44 * [1] + 56 * [4]))
    majority = guessing_metrics(train, validation, None)
    assert majority == {"accuracy": 0.56, "targets": 100}
    assert "no better than guessing" in warnings_of([269, 2], majority, accuracy=0.41)
    assert "not clearly better" in warnings_of([269, 2], majority, accuracy=0.6)
    assert warnings_of([269, 2], majority, accuracy=0.98) == warnings_of([269, 2], majority, accuracy=7) == ""
    mean = guessing_metrics(train, validation, "mse")
    assert mean["loss"] == pytest.approx(2.68)
    assert "predicting the mean" in warnings_of([9, 3], mean) and not warnings_of([9, 1], mean)


MAJORITY = {"accuracy": 0.68, "targets": 200}
MEAN = {"loss": 1.0, "targets": 200, "mse_scale": 182.6}


@pytest.mark.parametrize(
    ("before", "after", "guessing", "is_good", "words"),
    [
        ((2, 0.24), (1, 0.88), MAJORITY, True, "is 88%, against 24% before training and 68% for guessing."),
        ((2, 0.24), (1, 0.68), MAJORITY, False, "no better than guessing"),
        ((2, 0.24), (0, 1), MAJORITY, False, "nearly perfect"),
        ((2, 0.24), (1, 0.88), MAJORITY | {"leaks": 1}, False, "give the target away"),
        ((1, 0.9), (2, 0.8), MAJORITY, False, "got worse"),
        ((2, 0.24), (1, 0.68), {}, None, "not compared with guessing"),
        ((1,), (0.25,), MEAN, True, "is 91.3, against 182.6 before training and 182.6 for predicting the mean."),
        ((1,), (0.96,), MEAN, False, "hardly better than guessing"),
        ((1,), (0.0001,), MEAN, False, "nearly perfect"),
        ((3,), (2,), {}, True, "better than before training: its validation loss is 2, against 3"),
        ((3,), (2.99,), {}, False, "no better than before"),
        ((3,), (1e9,), {}, False, "got worse in training: its validation loss is diverged"),
    ],
)
def test_one_sentence_says_whether_a_finished_model_is_good(before, after, guessing, is_good, words):
    validations = {
        step: dict(zip(("loss", "accuracy"), values, strict=False)) for step, values in enumerate((before, after))
    }
    quality = validation_quality(validations, guessing, None, Outcome.COMPLETED)
    assert quality.is_good is is_good and words in quality.summary and ". " not in quality.summary
    assert quality.warnings == ([quality.summary] if is_good is False else [])
    for outcome, start in ((None, "The run has not ended"), (Outcome.FAILED, "The run failed")):
        quality = validation_quality(validations, guessing, None, outcome)
        assert quality.is_good is None and quality.summary.startswith(start)


def test_without_validation_only_a_rising_training_loss_is_judged():
    quality = validation_quality({}, {}, None, Outcome.COMPLETED)
    assert quality.is_good is None and "no score on held-out data" in quality.summary
    quality = validation_quality({}, {}, None, Outcome.COMPLETED, StartComparison(1, 5, True, "training"))
    assert (
        quality.warnings == [quality.summary] == ["The model probably got worse: its training loss rose from 1 to 5."]
    )


@pytest.mark.parametrize(("loss", "errors"), [(None, (30, 5, 20)), ("mae", (90, 2.5, 20))])
def test_a_regression_begins_with_its_error_in_the_unit_of_the_target(loss, errors):
    columns = Columns({"y": np.array([-2.0, 2.0])})
    guessing = guessing_metrics(columns, columns, loss, Preprocessing(target=ColumnEncoding("mpg", scale=10)))
    figure = validation_quality({0: {"loss": 9}, 1: {"loss": 0.25}}, guessing, None, Outcome.COMPLETED).figures[0]
    assert (figure.before, figure.after, figure.guessing) == errors


@pytest.mark.slow
async def test_a_run_shows_an_id_for_commands_and_the_name_of_its_upload(tmp_path, monkeypatch, autojump_clock):
    async def capture(process, task):
        process._on_note(f"{task.spec.data}: has a long row")
        return await world.capture(task)

    async with runs_world(tmp_path, monkeypatch) as world, world.gateway() as http:
        monkeypatch.setattr(CaptureProcess, "capture", capture)
        run = await run_with(http, await start_run(http))
        detail = (await http.get(f"/studio/runs/{run['id']}")).json()
        assert "chats.jsonl: has a long row" in detail["notes"]
        assert find_job(world.session.job_index, detail["job_id"][:8]).name == detail["jobs"][0]["job_id"]


def test_overfitting_is_named_unless_the_best_step_is_the_result_or_the_rise_is_tiny():
    assert "overfitting" in warnings_of([3, 1, 1.5])
    assert warnings_of([3, 1, 1.5], best_step=1) == warnings_of([3, 0.001, 0.003]) == ""


@pytest.mark.slow
async def test_held_out_prompts_are_asked_on_request_and_the_result_is_kept(tmp_path, monkeypatch, autojump_clock):
    requests = []

    def answer(model, task):
        requests.append(SimpleNamespace(model=model, task=task))
        return "?" if model.endswith(":base") else task.prompts[0]

    answer_evaluations(monkeypatch, answer)
    async with runs_world(tmp_path, monkeypatch) as world:
        async with world.gateway() as http:
            run = await run_with(http, await start_run(http, hold_out=True))
            path = f"/studio/runs/{run['id']}/evaluation"
            state = (await http.get(path)).json()
            assert (state["prompts"], state["is_free"], requests) == (10, False, [])
            assert (await http.post(path, json={}, headers={"x-api-key": world.keys.add("other")})).status_code == 404
            await http.post(path, json={"data": str(tmp_path / "local.csv")})
            await trio.sleep(1)
            assert "is not a dataset source" in (await http.get(path)).json()["error"]
            assert [(await http.post(path, json={})).status_code for _ in range(2)] == [202, 409]
            await http.post(f"{path}/stop")
            assert "stopped" in (await http.get(path)).json()["error"]
            await http.post(path, json={})
            await trio.sleep(7)  # One request at a time would take 20 seconds.
        async with world.gateway() as http:
            result = (await http.get(path)).json()["result"]
            assert (len(result["rows"]), result["cost_micro_cyx"], result["is_good"]) == (10, 40, True)
            figure = (await http.get("/studio/runs")).json()["data"][0]["quality"]["figures"][0]
            assert (figure["before"], figure["after"], figure["guessing"]) == (0, 1, 0.1)


async def test_the_base_of_an_nf4_run_is_stored_beside_its_adapter(tmp_path):
    stored_weights = []

    async def store(model):
        stored_weights.append(model.weights)
        return replace(model, weights=b"")

    keys = Keys(tmp_path / "keys")
    runs = KeyRuns(keys, keys.authenticate(keys.add("test")))
    folder = save_adapter(tmp_path / "adapter")
    (folder / "base_quantization.json").write_text('{"quantize": "nf4", "precision": "float32"}')
    run = add_run(runs, {"model": "me/Tiny"}, result_files=[store_adapter(folder, "mine", None, runs.files)])
    journal = MemoryJournal()
    session = JobSession(SimpleNamespace(party=SimpleNamespace(journal=journal)), None, tmp_path)
    models = KeyModels(runs, session, SimpleNamespace(store=store), StoredAdapters())
    tuned, base, base_again = [await models.find(run.id + end) for end in ("", ":base", ":base")]
    assert tuned.source != base.source == base_again.source and len(set(stored_weights)) == 2
