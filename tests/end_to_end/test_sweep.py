"""Sweeps on a group of real processes with two providers."""

import json
import os
import signal
from contextlib import ExitStack

import pytest
import torch
from safetensors.torch import load_file

import cyxnode
from cyxnode.protocol.evidence.verification import VERIFIED
from support.harness.patience import HANG_S
from support.harness.spare_ports import spare_port
from support.hubs.hub_server import serving, use_hub
from support.models.tiny_model import save_tiny_model
from support.processes.commands import EXAMPLES, LOGGED, events, in_process, job_file, ready_line, started, until
from support.processes.gates import Gate, Gates

pytest.importorskip("peft", reason="NO PEFT HERE: python -m cyxnode.install --extras finetune")
pytestmark = pytest.mark.long

CREATE = ("network", "create", "--host", "127.0.0.1", "--listen", "127.0.0.1")
UP = ("--skip-checks", "--no-mdns", "--listen", "127.0.0.1:0", "--device", "cpu", "--yes", "--json")
PROVIDERS = ("anna", "ben")


class Group:
    """A founder, two providers whose jobs a test can hold, and the home of a buyer."""

    def __init__(self, folder, stack):
        self.folder = folder
        self.stack = stack
        self.gates = Gates(folder)
        founder = self.start("founder", *CREATE, "--peer-port", spare_port(), "--rpc-port", spare_port(), "--json")
        self.invite = ready_line(founder)["invite"]
        self.providers = {name: self.start_provider(name) for name in PROVIDERS}
        self.run("network", "join", self.invite)
        for provider in self.providers.values():
            ready_line(provider)

    def log(self, name):
        return self.folder / f"{name}.log"

    def start(self, name, *arguments):
        (home := self.folder / name).mkdir(exist_ok=True)
        return self.stack.enter_context(started(home, *LOGGED, *map(str, arguments), log=self.log(name)))

    def start_provider(self, name):
        with self.gates.installed():
            return self.start(name, "up", self.invite, *UP)

    def run(self, *arguments, code=0):
        result = in_process(self.folder / "buyer", *map(str, arguments))
        assert result.returncode == code, result.stdout + result.stderr[-3_000:]
        return result.stdout

    def ask(self, *arguments, code=0):
        return json.loads(self.run(*arguments, "--json", code=code))

    def contract_counts(self):
        return [len(events(self.log(name), "started")) for name in PROVIDERS]


@pytest.fixture
def group(tmp_path, monkeypatch):
    save_tiny_model(tmp_path / "hub" / "me" / "tiny")
    with serving(tmp_path / "hub") as hub, ExitStack() as stack:
        hub.lists_files = True
        use_hub(hub, monkeypatch)
        monkeypatch.setenv("HF_ENDPOINT", hub.url)
        monkeypatch.setenv("HF_HOME", str(tmp_path / "cache"))
        yield Group(tmp_path, stack)


def kill(process):
    os.killpg(process.pid, signal.SIGKILL)
    process.wait()


def test_four_learning_rates_outlast_the_buyer_and_a_provider(group, tmp_path):
    """At a rate of 10, the weight decay multiplies the weights by -4 in each step."""
    training = (
        "me/tiny",
        EXAMPLES / "chats.jsonl",
        "--validation",
        "0.2",
        "--max-steps",
        "80",
        "--weight-decay",
        "0.5",
    )
    sweep = ("--lr", "1e-5,1e-2,10,1e-3", "--run-name", "lr", "--max-cost", "400", "--output", tmp_path / "runs")
    with group.gates.closed(Gate.CLAIM):  # No run ends before both kills.
        buyer = group.start("buyer", "finetune", *training, *sweep)
        until(lambda: sum(group.contract_counts()) == 4 or buyer.poll() is not None, "four contracts")
        assert buyer.poll() is None, group.log("buyer").read_text()
        assert all(group.contract_counts())
        kill(buyer)
        until(lambda: events(group.log("ben"), "first progress"), "the first step")
        kill(group.providers["ben"])
    ready_line(group.start_provider("ben"))

    lines = group.run("job", "watch", "lr", code=7).splitlines()
    assert lines[0].split() == ["run", "learning_rate", "validation", "loss", "status"]
    assert [line.split()[:2] for line in lines[1:5]] == [
        ["lr-2", "0.01"], ["lr-4", "0.001"], ["lr-1", "1e-05"], ["lr-3", "10"],
    ]  # fmt: skip
    assert any(line.startswith("lr-3 failed: ") and "not finite" in line for line in lines)
    assert "best          lr-2" in lines

    table = group.ask("job", "result", "lr", code=7)
    assert (table["best"], [run["outcome"] for run in table["runs"]]) == ("lr-2", [*["completed"] * 3, "failed"])
    assert table["runs"][0]["files"]["adapter"] == str(tmp_path / "runs" / "lr-2")
    assert 0 < table["cost_micro_cyx"] <= 400 * 10**6
    assert group.ask("job", "result", "lr-2")["verification"]["verdict"] == VERIFIED
    curves = [json.loads(line)["curves"] for line in group.run("job", "metrics", "lr", "--json").splitlines()]
    assert len(curves) == 4 and len({run["validation_loss"]["values"][0] for run in curves}) == 1  # the same rows
    assert curves[1]["validation_loss"]["values"][-1] == table["runs"][0]["validation_loss"]

    group.run("export", "lr-2", "--format", "gguf", "--output", tmp_path / "best.gguf")
    assert (tmp_path / "best.gguf").read_bytes()[:4] == b"GGUF"
    chat = group.start("buyer", "chat", "--model", "lr-2", "--num-predict", "8")
    response, _ = chat.communicate(b"What is the capital of Velmoria?\n", timeout=HANG_S)
    assert chat.returncode == 0 and response.strip(), group.log("buyer").read_text()[-3_000:]


def test_a_module_is_swept_from_python_and_by_commands(group, tmp_path):
    torch.manual_seed(0)
    inputs = torch.randn(80, 3)
    module = torch.nn.Linear(3, 1)
    with cyxnode.Client(home=tmp_path / "buyer") as client:
        settings = {"learning_rate": [1e-4, 0.1], "epochs": 20, "batch_size": 16, "loss": "mse", "no_jury": True}
        sweep = cyxnode.sweep(module, (inputs, inputs.sum(1, keepdim=True)), client=client, **settings)
    assert (sweep.name, sweep.best.name, sweep.best.settings) == ("sweep1", "sweep1-2", {"learning_rate": 0.1})
    module.load_state_dict(load_file(sweep.best.files["weights"]))
    assert torch.allclose(module.weight, torch.ones(1, 3), atol=0.1)

    training = ("submit", "train", job_file(tmp_path, epochs="1"), "--seed", "1,2", "--no-jury")
    assert group.ask(*training, "--estimate")["jobs"] == 2
    assert group.ask(*training, "--detach")["sweep"] == "sweep2"
    results = [json.loads(line) for line in group.run("job", "result", "sweep2-1", "sweep2-2", "--json").splitlines()]
    assert [result["outcome"] for result in results] == ["completed"] * 2

    with group.gates.closed(Gate.CANCEL):
        rerun = group.ask("job", "rerun", "sweep2-2", "--epochs", "50,60,70", "--run-name", "long", "--detach")
        assert [run["settings"] for run in rerun["runs"]] == [{"epochs": 50}, {"epochs": 60}, {"epochs": 70}]
        group.run("job", "cancel", "long")
    assert [run["outcome"] for run in group.ask("job", "result", "long", code=7)["runs"]] == ["cancelled"] * 3
