"""`cyxnode doctor --gpu` and `make gpu` on the mock GPU, with real sandboxed workers and a tiny language model."""

from __future__ import annotations

import json
import runpy
from dataclasses import replace
from pathlib import Path

import pytest
from click.testing import CliRunner

from cyxnode.cli.doctor.doctor import DOCTOR_FOUND_FAILURES, doctor
from cyxnode.executor.sandbox import landlock
from cyxnode.executor.sandbox.launch import WorkerSettings
from cyxnode.node.hardware import beside_peft, checks, examination, models, sandbox_diagnosis
from support.hubs.hub_server import serving, use_hub
from support.models.tiny_model import conversations, save_tiny_model
from support.processes.worker_processes import runner_without_leaks

pytestmark = pytest.mark.slow
CHECK_GPU = Path(__file__).parents[2] / "scripts" / "check_gpu.py"


@pytest.fixture
def tiny_example(monkeypatch, tmp_path):
    save_tiny_model(tmp_path / "me/tiny", layers=1)
    monkeypatch.setattr(beside_peft, "MODEL", "me/tiny")
    monkeypatch.setattr(beside_peft, "CHATS", list(map(json.loads, conversations(4).splitlines())))
    with serving(tmp_path) as server:
        use_hub(server, monkeypatch)
        yield


@pytest.fixture
def few_checks(monkeypatch):
    """Leave out the checks of models and of script jobs, which `test_make_gpu_writes_a_report` runs."""

    async def passing_check(slot):
        return True, "it was left out"

    monkeypatch.setattr(examination, "PRECISIONS", ())
    monkeypatch.setattr(examination, "find_spec", lambda _: None)
    monkeypatch.setattr("cyxnode.extensions.scripts.provider.gpu_checks.check_script", passing_check)


def run_doctor(home, *arguments):
    return CliRunner().invoke(doctor, ["--home", str(home), *arguments], standalone_mode=False)


def test_both_commands_say_so_where_there_is_no_gpu(monkeypatch, capsys, tmp_path):
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "")
    assert runpy.run_path(str(CHECK_GPU))["main"]([]) == 0
    assert "no GPU" in capsys.readouterr().out
    (row,) = json.loads(run_doctor(tmp_path, "--gpu", "--json").stdout)
    assert row["level"] == "warning" and "no GPU" in row["text"]
    assert run_doctor(tmp_path, "--report", "report.md").exception.fix == "add --gpu"


@pytest.mark.gpu
def test_make_gpu_writes_a_report(device, monkeypatch, gpu_processes, tmp_path, tiny_example):
    gpu_processes(card="t4", loads_modules=False)  # without bf16
    for name in models.MODELS.keys() - {"attention pooling"}:
        monkeypatch.delitem(models.MODELS, name)
    for name in models.HARD_MODELS.keys() - {"large vocabulary, fused, loss 1e-7"}:
        monkeypatch.delitem(models.HARD_MODELS, name)
    assert runpy.run_path(str(CHECK_GPU))["main"](["--no-benchmark", "--out", str(tmp_path / "report.md")]) == 1
    rows = [line.split(" | ") for line in (tmp_path / "report.md").read_text().splitlines() if " | " in line][1:]
    assert [(row[0][2:], row[1]) for row in rows] == [
        ("sandbox", "ok"),
        ("kernels", "FAILED"),
        ("cuDNN", "ok"),
        ("a failed allocation", "ok"),
        ("sandbox of script jobs", "ok"),
        ("repeatability, attention pooling, float32", "ok"),
        ("judging against the CPU, attention pooling, float32", "ok"),
        ("judging against the CPU, large vocabulary, fused, loss 1e-7, float32", "ok"),
        ("revealing a large state", "ok"),
        ("CUDA graphs, float32", "ok"),
        ("throughput, float32", "ok"),
        ("checks in bf16", "skipped"),
        ("fine-tuning beside PEFT, NF4, float32", "ok"),
        ("fine-tuning judged by the CPU, NF4, float32", "ok"),
        ("completion with llama.cpp", "skipped"),
        ("two ranks over NCCL", "skipped"),
    ]
    assert "computed a gradient on" in rows[4][2] and "T4" in rows[4][2]
    assert "the losses differ by 0.0%" in rows[-4][2]
    assert "the CPU build" in rows[-2][2] and "--llama cu1" in rows[-2][2]
    assert "- the farthest gradient in float32 takes" in (tmp_path / "report.md").read_text()


@pytest.mark.gpu
async def test_a_training_that_differs_from_pefts_fails(device, monkeypatch, tiny_example):
    monkeypatch.setattr(beside_peft, "CHATS", beside_peft.CHATS * 4)
    job = beside_peft.example_job("float32")
    job.lora_config.lora_alpha *= 100
    async with runner_without_leaks(device="cuda") as runner:
        passed, detail = await checks.example_beside_peft(runner, job, device)
    assert not passed and "the losses differ by" in detail, detail


@pytest.mark.gpu
def test_the_layers_that_stop_cuda_are_named_and_the_checks_go_on_without_them(
    device, few_checks, gpu_processes, tmp_path
):
    layers = ["landlock", "seccomp", "rlimits"] if landlock.version() else ["seccomp", "rlimits"]
    gpu_processes(stopped_by=layers)
    result = run_doctor(tmp_path, "--gpu", "--json")
    assert result.return_value == DOCTOR_FOUND_FAILURES
    start, diagnosis, sandbox, kernels, _, _, _, example, _, _, _ = json.loads(result.stdout)
    assert "Error 304" in start["text"]
    options = " ".join(f"--disable-gpu-sandbox {layer}" for layer in layers)
    assert f"`cyxnode up {options}`, but then" in diagnosis["text"]
    assert (sandbox["level"], kernels["level"], example["level"]) == ("failure", "ok", "warning")
    assert "not run: it needs transformers" in example["text"]


@pytest.mark.gpu
def test_a_check_that_cannot_run_is_no_failure(device, few_checks, tmp_path):
    result = run_doctor(tmp_path, "--gpu")
    assert result.return_value == 0 and "FAILED" not in result.stdout, result.stdout
    assert "5 of 5 checks passed, and 4 more could not run" in result.stdout


@pytest.mark.parametrize(
    ("causes", "advice"),
    [
        ({"bubblewrap"}, "`cyxnode up --sandbox none`"),
        ({"seccomp"}, "`cyxnode up --disable-gpu-sandbox seccomp`"),
        ({"the driver"}, "the sandbox is not the cause"),
        (set(), "no layer was found at fault"),
    ],
)
async def test_no_more_of_the_sandbox_is_given_up_than_necessary(monkeypatch, causes, advice):
    async def runs_without(layers, order):
        return causes <= set(layers)

    monkeypatch.setattr(sandbox_diagnosis, "_runs_without", runs_without)
    assert advice in sandbox_diagnosis.advice_for(await sandbox_diagnosis.blocking_layers(None))


def test_a_gpu_nodes_workers_on_the_cpu_keep_all_layers():
    settings = WorkerSettings("none", 0, "cuda", disabled_layers=("seccomp",))
    assert (settings.sandbox_options, replace(settings, device="cpu").sandbox_options) == (["no-seccomp"], [])
