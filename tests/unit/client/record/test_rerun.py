"""A recorded run is repeated with changes, or the reason against it is named."""

import json
from pathlib import Path

import msgspec
import pytest
import torch

from cyxnode.cli.job.rerun import _capture_module
from cyxnode.client.record.describing import captured_inputs, prepared_settings, spec_settings
from cyxnode.client.record.entries import RunSettings
from cyxnode.client.record.repeating import Rerun
from cyxnode.client.record.sources import copy_records
from cyxnode.client.record.store import RunRecord
from cyxnode.prepare.jobs.job import Job
from cyxnode.prepare.jobs.recipe import Recipe
from cyxnode.prepare.request import capture_file, capture_job
from cyxnode.prepare.spec import FinetuneSpec, TrainSpec
from cyxnode.prepare.spec.files import config_values
from cyxnode.prepare.spec.graph_request import read_request
from cyxnode.protocol.errors import LocalError
from cyxnode.scheduler.buyer.terms import terms_of

JOB_FILE = """
import pathlib, torch
model = torch.nn.Linear(2, 1)
data = torch.randn(40, 2) * float(pathlib.Path("scale").read_text()), torch.randn(40, 1)
learning_rate = 0.5
"""


@pytest.fixture
def settings(tmp_path, monkeypatch):
    """Return the settings of a fine-tuning that was started in another directory."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "chats.jsonl").write_text('{"text": "a"}\n')
    user_spec = FinetuneSpec(model="owner/model", data="chats.jsonl", seed=7, output="adapter")
    run_settings = spec_settings(user_spec, user_spec.resolved(alpha=16, objective="sft"))
    monkeypatch.chdir(tmp_path.parent)
    return run_settings


def test_defaults_follow_the_changes_of_each_rerun(settings):
    first = Rerun.of(settings, {"lr": 0.5})
    second = Rerun.of(spec_settings(first.given, first.spec.resolved()), {"rank": 2})
    assert (first.spec.alpha, second.spec.value("alpha")) == (16, None)
    assert (second.spec.learning_rate, second.spec.seed, second.spec.value("output")) == (0.5, 7, None)
    assert second.modified_sources() == {}


@pytest.mark.parametrize(
    ("release", "is_given", "value"),
    [("0.6.0", False, msgspec.UNSET), ("", False, msgspec.UNSET), ("0.6.0", True, True), ("0.10.0", False, True)],
)
def test_a_default_that_an_earlier_release_wrote_out_does_not_become_a_choice(settings, release, is_given, value):
    entry = {"stop_on_dead_gradient": True}
    choices = settings.given | entry if is_given else settings.given
    earlier = msgspec.structs.replace(settings, spec=settings.spec | entry, given=choices, release=release)
    assert Rerun.of(earlier, {}).spec.stop_on_dead_gradient is value


def test_changed_and_missing_data_are_named(settings, tmp_path):
    data = tmp_path / "chats.jsonl"
    data.write_text('{"text": "b"}\n')
    assert Rerun.of(settings, {}).modified_sources() == {"data": str(data)}
    moved = data.rename(tmp_path / "moved.jsonl")
    with pytest.raises(LocalError, match=r"chats\.jsonl is gone.*--data"):
        Rerun.of(settings, {}).modified_sources()
    assert Rerun.of(settings, {"data": str(moved)}).modified_sources() == {}


@pytest.mark.parametrize(
    ("recorded", "reason"), [(None, "settings not recorded"), (RunSettings(kind="order"), "packed")]
)
def test_a_run_without_a_specification_is_refused(recorded, reason):
    with pytest.raises(LocalError, match=reason):
        Rerun.of(recorded, {})


def test_the_copy_beside_the_adapter_is_a_config_and_replaces_no_file(settings, tmp_path):
    (tmp_path / "run.toml").write_text("rank = 1")
    record = RunRecord.create(tmp_path / "buyer")
    record.set_settings(settings)
    record.finish({"adapter": str(tmp_path)})
    assert (tmp_path / "run.toml").read_text() == "rank = 1"
    assert config_values(FinetuneSpec, tmp_path / record.files()["config"]) == settings.spec


def test_records_in_memory_are_copied_up_to_a_limit(tmp_path, monkeypatch):
    records = [{"text": "naïve\n"}, {"text": "b"}]
    copy = tmp_path / copy_records("data", records, tmp_path)["data"]
    assert list(map(json.loads, copy.read_bytes().splitlines())) == records
    assert copy_records("data", iter(records), tmp_path) == {}
    monkeypatch.setattr("cyxnode.client.record.sources.COPIED_RECORDS_MAX_BYTES", 20)
    assert copy_records("data", records, tmp_path) == {}


@pytest.mark.slow
def test_a_job_file_runs_again_with_its_seed_and_in_its_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "job.py").write_text(JOB_FILE)
    (tmp_path / "scale").write_text("1")
    prepared, terms, _ = capture_file(TrainSpec(job="job.py", epochs=2))
    rerun = Rerun.of(prepared_settings(prepared, terms), {"lr": 0.25})
    monkeypatch.chdir(tmp_path.parent)
    repeated, _ = _capture_module(rerun)
    assert captured_inputs(repeated.order) == captured_inputs(prepared.order)
    assert (repeated.order.learning_rate_nano, repeated.order.epochs) == (250_000_000, 2)
    (tmp_path / "scale").write_text("2")
    assert rerun.differing_inputs(_capture_module(rerun)[0].order) == ["training data", "validation data"]


@pytest.mark.slow
def test_objects_are_described_without_their_texts_and_cannot_be_repeated():
    model = torch.nn.Linear(2, 1)
    model.hub_token = "hf_secret"
    recipe = Recipe(optimizer=torch.optim.SGD(model.parameters(), lr=0.5), epochs=3)
    prepared = capture_job(Job(model=model, data=(torch.randn(40, 2), torch.randn(40, 1)), recipe=recipe))
    recorded = prepared_settings(prepared, terms_of({"instalment": "2m"}))
    assert (recorded.spec["epochs"], recorded.spec["instalment"]) == (3, "120s")
    assert recorded.objects["optimizer"]["param_groups"][0]["lr"] == 0.5
    assert b"hf_secret" not in msgspec.json.encode(recorded)
    with pytest.raises(LocalError, match=r"Python objects.*model \(Linear\)"):
        Rerun.of(recorded, {})


@pytest.mark.slow
def test_a_model_graph_is_built_again():
    graph = read_request(Path(__file__).parents[4] / "examples" / "digits.json")
    rerun = Rerun.of(spec_settings(graph, graph.resolved()), {"lr": 0.25, "max_steps": 2})
    order = _capture_module(rerun)[0].order
    assert (order.learning_rate_nano, order.steps, rerun.modified_sources()) == (250_000_000, 2, {})
