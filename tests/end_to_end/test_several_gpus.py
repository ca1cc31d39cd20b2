"""`--gpus 2` on a node with two CPU slots: from the order to the payment."""

import json
from pathlib import Path

import pytest

from commands import in_process, processes, ready_line

pytestmark = pytest.mark.long
JOB = """
from torch import nn

model = nn.Sequential(nn.Flatten(), nn.Linear(64, 32), nn.BatchNorm1d(32), nn.ReLU(), nn.Dropout(), nn.Linear(32, 10))
data, epochs, learning_rate = "digits", 2, 0.01
"""


def test_a_job_on_two_slots_is_judged_and_paid(tmp_path):
    home, job = tmp_path / "home", tmp_path / "job.py"
    job.write_text(JOB)
    with processes(home) as start:
        slots = ready_line(start("node", "up", "--local", "--slots", "2"))["slots"]
        assert len(slots) == 2
        ended = in_process(home, "submit", "train", str(job), "--gpus", "2", "--save-steps", "30", "--best", "--json")
        assert ended.returncode == 0, ended.stderr
        result = json.loads(ended.stdout)
        assert result["status"] == "settled" and result["cost_micro_cyx"] > 0
        best = Path(result["checkpoints"], f"checkpoint-{result['best_step']}.safetensors")
        assert best.read_bytes() == Path(result["weights"]).read_bytes() and len(list(best.parent.iterdir())) == 4
