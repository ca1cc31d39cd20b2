"""`up --local`, a paid job on two slots, `up` again, `down`, and a restart with all that was saved."""

import json
from pathlib import Path

import pytest

from cyxnode.node.network.overview import node_controls
from cyxnode.node.owner.chosen_hours import choose_hours
from cyxnode.node.owner.hours import parse_hours
from support.harness.patience import HANG_S
from support.processes.commands import in_process, job_file, processes, ready_line

pytestmark = pytest.mark.long
JOB = """
from torch import nn

model = nn.Sequential(nn.Flatten(), nn.Linear(64, 32), nn.BatchNorm1d(32), nn.ReLU(), nn.Dropout(), nn.Linear(32, 10))
data, epochs, learning_rate = "digits", 2, 0.01
"""


def check_job_on_two_slots(answer, job):
    job.write_text(JOB)
    result = answer("submit", "train", str(job), "--gpus", "2", "--save-steps", "30", "--best")
    assert result["outcome"] == "completed" and result["cost_micro_cyx"] > 0
    best = Path(result["checkpoints"], f"checkpoint-{result['best_step']}.safetensors")
    assert best.read_bytes() == Path(result["weights"]).read_bytes() and len(list(best.parent.iterdir())) == 4


def test_a_provider_from_up_to_down_and_back(tmp_path):
    home = tmp_path / "home"

    def answer(*arguments):
        result = in_process(home, *arguments, "--json")
        assert result.returncode == 0, result.stderr
        return json.loads(result.stdout)

    def stop(process, *options):
        facts = answer("down", *options)
        assert facts["stopped"] and process.wait(HANG_S) == 0 and process.stdout.read() == b""
        return facts

    with processes(home) as start:
        (home / "node").mkdir()
        choose_hours(home / "node", parse_hours("3-4"))
        options = ("--local", "--slots", "2", "--region", "attic", "--hours", "0-24")
        first = ready_line(process := start("first", "up", *options))
        assert node_controls(home / "node").hours == "00:00-24:00", "the flag replaces the studio's hours"
        assert len(first["slots"]) == 2 and first["dashboard"].startswith("http://127.0.0.1:")
        assert "GFLOP/s on slot" in (home / "first.log").read_text()
        assert answer("up", "--local") == {**first, "already_running": True}
        assert answer("submit", "train", str(job_file(tmp_path, epochs="1")))["outcome"] == "completed"
        check_job_on_two_slots(answer, tmp_path / "two_slots.py")
        earned = answer("wallet", "balance", "--name", "node")["escrow"]
        stop(process)
        assert not (home / "network.toml").exists() and not answer("down")["stopped"]

        choose_hours(home / "node", parse_hours("3-4"))
        second = ready_line(process := start("second", "up"))
        assert node_controls(home / "node").hours == "03:00-04:00"
        assert answer("up", "--hours", "0-24")["already_running"]
        assert node_controls(home / "node").hours is None
        refused = in_process(home, "up", "--region", "cellar")
        assert refused.returncode == 2 and "already running: --region" in refused.stderr
        assert (second["node"], second["rate_micro_per_s"]) == (first["node"], first["rate_micro_per_s"])
        settings = answer("config", "show")
        assert (settings["region"]["value"], settings["instructions"]["value"]) == ("attic", "auto")
        saved_balance = answer("wallet", "balance", "--name", "node")["escrow"]
        assert saved_balance["balance_micro_cyx"] == earned["balance_micro_cyx"] > 0
        assert saved_balance["stake_micro_cyx"] == earned["stake_micro_cyx"] == 500_000_000
        stake = stop(process, "--unstake")["stake"]
        assert stake["stake_micro_cyx"] == stake["in_registrations_micro_cyx"] > 0
        assert stake["withdrawn_micro_cyx"] + stake["stake_micro_cyx"] == 500_000_000 + earned["balance_micro_cyx"]
