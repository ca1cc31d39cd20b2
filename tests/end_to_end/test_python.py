"""Runs the code of the Python API's manual page as one program on a local network."""

from __future__ import annotations

import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import torch

from cyxnode.client.account import local_network_accounts
from cyxnode.protocol.evidence.receipt import verify_receipt
from support.processes.commands import environment, left_over, until

pytestmark = pytest.mark.long
PAGE = Path(__file__).parents[2] / "docs/reference/python.md"


@pytest.fixture(scope="module")
def program(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Any]]:
    """Run the page's code and yield its global variables."""
    home = tmp_path_factory.mktemp("python")
    names = dict[str, Any]()
    with pytest.MonkeyPatch.context() as patched:
        for name, value in environment(home).items():
            patched.setenv(name, value)
        patched.setattr("tempfile.tempdir", str(home))
        torch.manual_seed(0)
        for number, block in enumerate(re.findall(r"```python\n(.*?)```", PAGE.read_text(), re.DOTALL)):
            exec(compile(block, f"{PAGE.name}, example {number + 1}", "exec"), names)
        yield names | {"home": home}


def test_a_module_comes_back_trained(program: dict[str, Any]) -> None:
    from sklearn.datasets import load_digits

    run = program["run"]
    model = program["model"]
    assert run.outcome == "completed"
    assert run.metrics[-1]["validation_accuracy"] > 0.9
    assert all(torch.equal(value, run.state_dict()[name]) for name, value in model.state_dict().items())
    assert verify_receipt(run.receipt)
    fitted = program["fitted"]
    assert fitted.metrics[-1]["validation_mae"] < 0.05
    assert torch.allclose(program["values"], program["y"], atol=0.3)
    assert (program["digits"] == torch.from_numpy(load_digits().target)).float().mean() > 0.9
    assert torch.allclose(fitted.state_dict()["weight"], torch.tensor([[1.0, -2.0, 0.5]]), atol=0.05)


def test_remote_predictions_equal_local_ones(program: dict[str, Any]) -> None:
    bought = program["bought"]
    here = program["fitted"].predict(program["many"])
    assert bought.outcome == "completed" and bought.outputs.shape == (10_000, 1)
    assert torch.allclose(bought.outputs, here, rtol=1e-5, atol=1e-6)
    assert verify_receipt(bought.receipt)


def test_concurrent_jobs_settle_with_separate_results(program: dict[str, Any]) -> None:
    first, second = program["results"]
    assert first.outcome == second.outcome == "completed"
    assert first.job != second.job and first.weights != second.weights


def test_the_local_network_leaves_no_process_and_only_its_results(program: dict[str, Any]) -> None:
    assert local_network_accounts == []
    until(lambda: not left_over(program["home"]), "all ended")
    assert not list(program["home"].glob("cyxnode*"))
    assert {path.name for path in program["home"].glob("local-homes/*/requester/*")} == {"results", "runs"}
    assert len(list(program["home"].glob("local-homes/*/*/model.safetensors"))) == 1, "what the program has saved there"
    assert not list(program["home"].glob("local-homes/**/key.json"))


BROKEN_OFF = """
import cyxnode
from torch import nn

network = cyxnode.local_network(1).start()
model = nn.Sequential(nn.Flatten(), nn.Linear(64, 10))
run = cyxnode.train(model, "digits", epochs=2000, watch=lambda news: print(type(news).__name__, flush=True))
print(run.outcome, flush=True)
input()
"""


def test_an_interrupt_cancels_the_job_and_a_kill_leaves_no_process(tmp_path: Path) -> None:
    command = [sys.executable, "-W", "ignore", "-c", BROKEN_OFF]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, env=environment(tmp_path), text=True) as process:
        assert process.stdout is not None
        try:
            assert any(line == "Measured\n" for line in process.stdout)
            process.send_signal(signal.SIGINT)
            assert any(line == "cancelled\n" for line in process.stdout)
            assert left_over(tmp_path)
        finally:
            process.kill()
    until(lambda: not left_over(tmp_path), "all ended")
