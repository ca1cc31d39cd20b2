"""A script that uses a Trainer goes through `submit train` unchanged, and a Trainer through `cyxnode.train`."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

import cyxnode
from support.processes.commands import environment
from support.training.trainer_jobs import parameters_of, sft_trainer, t5_trainer, update_error

pytestmark = [pytest.mark.slow, pytest.mark.long]
SCRIPT = """
from support.training.trainer_jobs import {factory}

trainer = {factory}("output", **{arguments!r})
try:
    print(trainer.train())
finally:
    trainer.save_model("final")
"""


@pytest.fixture(autouse=True)
def own_home(tmp_path: Path, monkeypatch) -> None:
    for name, value in environment(tmp_path).items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))


def submit(folder: Path, factory: str, arguments: dict, *flags: str) -> dict:
    folder.mkdir(exist_ok=True)
    (folder / "script.py").write_text(SCRIPT.format(factory=factory, arguments=arguments))
    command = [Path(sys.executable).with_name("cyxnode"), "submit", "train", "script.py", "--json", *flags]
    variables = {**os.environ, "PYTHONPATH": str(Path(__file__).parents[1])}
    process = subprocess.run(command, cwd=folder, env=variables, stdout=subprocess.PIPE, timeout=900, check=True)
    return json.loads(process.stdout)


def assert_equals_local_run(model, reference) -> None:
    initial = parameters_of(reference.model)
    reference.train()
    assert update_error(initial, parameters_of(reference.model), model.state_dict()) < 1e-3


def test_a_dry_run_saves_no_model_even_when_the_process_exits(tmp_path: Path) -> None:
    assert submit(tmp_path, "bert_trainer", {"save_strategy": "epoch"}, "--dry-run")["steps"] == 6
    assert list(tmp_path.rglob("*.safetensors")) == []


@pytest.mark.soak
@pytest.mark.filterwarnings("ignore:.*also trained on")
def test_verified_jobs_give_the_weights_of_local_runs(tmp_path: Path, monkeypatch) -> None:
    from transformers import AutoModelForCausalLM

    arguments = {"gradient_accumulation_steps": 2}
    best = {"eval_strategy": "epoch", "save_strategy": "epoch", "load_best_model_at_end": True}
    with cyxnode.local_network(2) as network:
        monkeypatch.setenv("CYXNODE_HOME", str(network.home))
        job = submit(tmp_path / "sft", "sft_trainer", arguments, "--rpc", network.rpc, "--faucet")
        assert job["outcome"] == "completed"
        trainer = t5_trainer(tmp_path / "t5", **arguments, **best)
        assert cyxnode.train(trainer).outcome == "completed"
    model = AutoModelForCausalLM.from_pretrained(tmp_path / "sft" / "final")
    assert_equals_local_run(model, sft_trainer(tmp_path, **arguments))
    assert_equals_local_run(trainer.model, t5_trainer(tmp_path / "t5", **arguments, **best))
    assert trainer.state.global_step == 8
