"""`cyxnode doctor --gpu` reports each check that cannot run, and names a cuDNN that disturbs PyTorch's."""

from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest
import torch

from cyxnode.executor.device.failures import classify_error
from cyxnode.extensions.serving.provider import gpu_checks as completion
from cyxnode.node.hardware import checks, cudnn, examination
from cyxnode.node.hardware.examination import GpuExamination
from cyxnode.protocol.causes import cause_of_exit
from cyxnode.protocol.errors import DeviceFailed, LocalError
from support.training.training_orders import CPU

# as reported in https://github.com/pytorch/pytorch/issues/187824
MISMATCH = (
    "CUDNN_BACKEND_TENSOR_DESCRIPTOR cudnnFinalize failedptrDesc->finalize() "
    "cudnn_status: CUDNN_STATUS_SUBLIBRARY_VERSION_MISMATCH"
)
OWN_CUDNN = Path(torch.__file__).resolve().parents[1] / "nvidia/cudnn/lib/libcudnn_graph.so.9"


async def passing_check(*arguments):
    return True, "it was left out"


def skipped(gpu_examination):
    return {result.check: result.detail for result in gpu_examination.results if result.passed is None}


@pytest.mark.parametrize(
    ("models", "runs_ranks", "reason"),
    [
        (["T4"], True, "it needs two GPUs"),
        (["T4", "T4"], False, "ranks need bubblewrap (fix: "),
        (["T4", "A100"], True, "of the same model"),
        (["T4", "T4"], True, ""),
    ],
)
async def test_two_ranks_run_or_are_reported_as_skipped(models, runs_ranks, reason, monkeypatch):
    @asynccontextmanager
    async def open_slots(plan):
        yield None, [SimpleNamespace(slot=SimpleNamespace(fingerprint=name, runs_ranks=runs_ranks)) for name in models]

    monkeypatch.setenv("PATH", "/nowhere")
    monkeypatch.setattr(examination, "gpus_to_try", lambda: models)
    monkeypatch.setattr(examination, "open_local_slots", open_slots)
    monkeypatch.setattr(checks, "two_ranks", passing_check)
    gpu_examination = GpuExamination("cuda", lambda result: None)
    await gpu_examination._check_two_devices([])
    result = gpu_examination.results[-1]
    assert (result.check, result.passed) == ("two ranks over NCCL", None if reason else True)
    assert reason in result.detail
    assert ("checks of the other GPUs" in skipped(gpu_examination)) == (len(models) > 1)


async def test_a_missing_precision_and_a_missing_library_are_reported(monkeypatch):
    monkeypatch.setattr("cyxnode.extensions.scripts.provider.gpu_checks.check_script", passing_check)
    monkeypatch.setattr(examination, "find_spec", lambda name: None)
    monkeypatch.setattr(GpuExamination, "_check_precision", passing_check)
    slot = SimpleNamespace(vram_mb=0, precisions=("float32",))
    gpu_examination = GpuExamination("cpu", lambda result: None)
    await gpu_examination._check_device(SimpleNamespace(description={"sandbox": "none", "seccomp": "no"}, slot=slot))
    assert list(skipped(gpu_examination)) == [
        "kernels, cuDNN and CUDA graphs",
        "checks in bf16",
        "fine-tuning beside PEFT, NF4, float32",
        "fine-tuning judged by the CPU, NF4, float32",
    ]


async def test_without_a_worker_the_remaining_checks_are_reported(monkeypatch):
    def fail(layers, device):
        raise DeviceFailed("it does not start")

    monkeypatch.setattr(examination, "open_runner_without", fail)
    gpu_examination = GpuExamination("cpu", lambda result: None)
    await gpu_examination.run()
    assert list(skipped(gpu_examination)) == ["remaining checks"]


async def test_a_model_that_cannot_be_downloaded_skips_the_completion(monkeypatch):
    async def find_device(plan):
        return SimpleNamespace(problem="", gpu="0")

    def download(*arguments):
        raise LocalError("cannot be downloaded in offline mode", fix="unset HF_HUB_OFFLINE")

    monkeypatch.setattr(completion, "find_model_device", find_device)
    monkeypatch.setattr(completion, "gguf_file", download)
    passed, problem = await completion.check_completion(None)
    assert (passed, problem.fix) == (None, "unset HF_HUB_OFFLINE") and problem.text.startswith("not run: ")


@pytest.mark.parametrize("is_still_loaded", [True, False])
async def test_the_doctor_names_the_systems_cudnn(is_still_loaded, monkeypatch, tmp_path):
    def convolve(device):
        raise RuntimeError(MISMATCH)

    foreign = "/opt/my cuda/libcudnn_engines_tensor_ir.so.9.23.0"
    files = [OWN_CUDNN, "/usr/lib/libc.so.6", *(2 * [foreign] if is_still_loaded else [])]
    (tmp_path / "maps").write_text("".join(f"7f00-7f10 r-xp 00000000 08:01 42      {file}\n" for file in files))
    monkeypatch.setattr(cudnn, "MEMORY_MAP", tmp_path / "maps")
    assert (await cudnn.check_cudnn(CPU))[0]
    monkeypatch.setattr(cudnn, "convolve_and_multiply", convolve)
    passed, problem = await cudnn.check_cudnn(CPU)
    assert passed is False and "uninstall the system's cuDNN" in problem.fix
    assert (f"it has loaded {foreign} (fix" if is_still_loaded else "ldconfig -p") in problem.text


def test_the_error_of_a_job_or_a_start_up_test_names_the_cause_and_the_fix():
    error = classify_error(RuntimeError(MISMATCH), "step 0", torch.device("cuda"))
    assert isinstance(error, DeviceFailed)
    text = cause_of_exit(1, f"cyxnode.protocol.errors.DeviceFailed: {error}".encode())
    assert "mixed with another version on this machine" in text and "uninstall the system's cuDNN" in text
    assert "…" not in text
