"""A CUDA script runs on `cuda:0` in the sandbox of script jobs, from the command to its files and its payment."""

import json
from pathlib import Path

import pytest

from support.processes.commands import in_process, ready_line, started

pytestmark = pytest.mark.gpu
CREATE = "network create --host 127.0.0.1 --listen 127.0.0.1 --no-upnp --peer-port 0 --rpc-port 0 --json"
UP = "up --yes --skip-checks --no-mdns --rate 0.02 --listen 127.0.0.1:0 --no-models --device cuda --json"
SCRIPT = """
import json, os, torch
torch.autograd.set_multithreading_enabled(False)  # The mock's kernels need the GIL, which an exiting Python keeps.
weight = torch.zeros(1, device="cuda", requires_grad=True)
for _ in range(3):
    ((weight - 4) ** 2).sum().backward()
    weight.data -= 0.25 * weight.grad
    weight.grad = None
print("trained on", weight.device)
facts = {"weight": weight.item(), "gpu": torch.cuda.get_device_name(), "visible": os.environ["CUDA_VISIBLE_DEVICES"]}
with open("facts.json", "w") as file:
    json.dump(facts, file)
"""


def test_a_cuda_script_runs_through_a_whole_job(gpu_processes, tmp_path):
    gpu_processes(card="t4", is_qualified=True)
    (tmp_path / "project").mkdir()
    (script := tmp_path / "project" / "train.py").write_text(SCRIPT)
    (home := tmp_path / "home").mkdir()
    with started(home, *CREATE.split(), log=tmp_path / "network.log") as network:
        ready_line(network)
        with started(home, *UP.split(), log=tmp_path / "up.log") as node:
            ready_line(node)
            options = "--json", "--vram", "4G", "--output", str(tmp_path / "result")
            result = in_process(home, "submit", "script", str(script), *options)
    assert result.returncode == 0, result.stderr
    job = json.loads(result.stdout)
    assert "trained on cuda:0" in result.stderr
    assert job["outcome"] == "completed" and job["paid"]["worker"] > 0 and Path(job["receipt"]).exists()
    (path,) = (tmp_path / "result").rglob("facts.json")
    facts = json.loads(path.read_text())
    assert facts["weight"] == 3.5 and "T4" in facts["gpu"] and facts["visible"] == "0"
