"""`cyxnode finetune` delivers an adapter in a group whose only GPU has a defect, and the node says what it did."""

import json
import signal
import sys
from contextlib import ExitStack, contextmanager
from pathlib import Path
from unittest.mock import patch

import pytest
from safetensors.torch import load_file

from support.harness.patience import HANG_S
from support.models.tiny_model import save_tiny_model
from support.processes import commands
from support.processes.commands import EXAMPLES, LOGGED, in_process, ready_line, started, until

pytestmark = pytest.mark.gpu
CPU_CYXNODE = [str(Path(sys.prefix, "bin", "python")), *commands.CYXNODE[1:]]
NO_GRAPHS = "trying again without CUDA graphs"
PLAIN = "trying again in the plain mode"
FOUND_AT_START = "kernels crash", "attention is wrong", "batch norm is off"


@contextmanager
def group(folder, *worker_options, has_jury):
    """Run a founder, a provider on the mock GPU, and a juror on the CPU. Each has a home and a log in `folder`."""

    def start(name, *command):
        (folder / name).mkdir(exist_ok=True)
        process = stack.enter_context(started(folder / name, *LOGGED, *command, "--json", log=folder / f"{name}.log"))
        stack.callback(process.wait, HANG_S)
        stack.callback(process.send_signal, signal.SIGTERM)
        return process

    def provide(name, *options):
        assert in_process(folder / name, "network", "join", invite).returncode == 0
        return start(name, "run", "--listen", "127.0.0.1:0", "--no-models", *options)

    with ExitStack() as stack:
        addresses = "--host 127.0.0.1 --listen 127.0.0.1 --peer-port 0 --rpc-port 0"
        with patch.object(commands, "CYXNODE", CPU_CYXNODE):
            invite = ready_line(start("founder", "network", "create", *addresses.split()))["invite"]
            if has_jury:
                ready_line(provide("juror", "--device", "cpu", "--judge-only"))
        with patch.object(commands, "HANG_S", 5 * HANG_S):  # Each failed start-up test loads PyTorch again.
            worker = ready_line(provide("worker", "--device", "cuda", *worker_options))
        assert worker["device"] == "cuda:0" and worker["sandbox"] != "none", worker
        yield worker


def finetune(folder, *options, has_jury):
    data = folder / "chats.jsonl"
    data.write_text("\n".join((EXAMPLES / "lora.jsonl").read_text().splitlines()[:4]))
    settings = f"--quantize nf4 --rank 2 --lr 0.002 --epochs 6 --validation 0.25 --json --output {folder / 'adapter'}"
    settings += " --min-jurors 1" if has_jury else " --no-jury"
    model = save_tiny_model(folder / "tiny")
    return in_process(folder / "founder", "finetune", str(model), str(data), *settings.split(), *options)


def assert_trained(folder):
    weights = load_file(folder / "adapter" / "adapter_model.safetensors")
    assert weights and all(weight.isfinite().all() and weight.any() for weight in weights.values())


def case(name, *logged, has_jury=False, precision="bf16", options="", marks=pytest.mark.long, **gpu):
    gpu = (gpu or {"faults": [name]}) | {"is_qualified": name not in FOUND_AT_START}
    return pytest.param(gpu, options, precision, has_jury, logged, id=name, marks=marks)


@pytest.mark.parametrize(
    ("gpu", "options", "precision", "has_jury", "logged"),
    [
        case("kernels do not load", "own GPU kernels are off", loads_modules=False),
        case("kernels crash", "own GPU kernels are off", "SIGSEGV"),
        case("graph gives wrong bits", "CUDA graphs are off", "other bits"),
        case("graph raises", NO_GRAPHS),
        case("attention is wrong", "jobs with packed_attention run in the plain mode", NO_GRAPHS, PLAIN),
        case(
            "attention is wrong at other shapes, and the sandbox stops CUDA",
            *("differs from", NO_GRAPHS, PLAIN, "weakened sandbox", "any system call"),
            has_jury=True,
            options="--disable-gpu-sandbox seccomp",
            marks=(),
            faults=["attention is wrong at other shapes"],
            stopped_by=["seccomp"],
        ),
        case("bits vary", precision="float32"),
        case("bits vary with a jury", NO_GRAPHS, PLAIN, has_jury=True, precision="float32", faults=["bits vary"]),
        case("bits vary after the trial"),
        case("batch norm is off", "no float32 jobs with batch_norm"),
        case("sandbox stops CUDA", "weakened sandbox", options="--disable-gpu-sandbox seccomp", stopped_by=["seccomp"]),
        case("evaluation lacks memory", "out of memory", NO_GRAPHS, PLAIN),
        case("forced plain", options="--compute-mode plain", faults=["graph crashes", "evaluation lacks memory"]),
    ],
)
def test_a_gpu_with_a_defect_delivers_an_adapter(gpu_processes, tmp_path, gpu, options, precision, has_jury, logged):
    gpu_processes(**gpu)
    with group(tmp_path, *options.split(), has_jury=has_jury) as worker:
        assert "kernel_fallback" not in worker or "own GPU kernels are off" in logged, worker
        result = finetune(tmp_path, "--precision", precision, has_jury=has_jury)
    log = (tmp_path / "worker.log").read_text()
    assert result.returncode == 0, result.stderr + log
    job = json.loads(result.stdout)
    assert (job["outcome"], bool(job["verified_by"])) == ("completed", has_jury)
    assert_trained(tmp_path)
    assert {text for text in (*logged, NO_GRAPHS, PLAIN, "evaluation was skipped") if text in log} == set(logged), log


@pytest.mark.long
def test_work_that_a_juror_refuses_can_be_accepted(gpu_processes, tmp_path):
    gpu_processes(rounding=2e-2, is_qualified=True)
    home = tmp_path / "founder"
    with group(tmp_path, "--compute-mode", "plain", has_jury=True):
        command_result = finetune(tmp_path, "--precision", "float32", "--detach", has_jury=True)
        assert command_result.returncode == 0, command_result.stderr
        job = json.loads(command_result.stdout)["job_id"]
        until(lambda: "differs" in (tmp_path / "juror.log").read_text(), "the juror's verdict")
        for command in ("accept", job), ("result", job):
            command_result = in_process(home, "job", *command)
            assert command_result.returncode == 0, command_result.stderr
    assert_trained(tmp_path)
