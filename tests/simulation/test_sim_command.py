"""The `cyxnode sim` command: reports, reproducing and shrinking a failure, and Ctrl-C."""

from __future__ import annotations

import functools
import json
import shlex
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import psutil
import pytest
from click.testing import CliRunner

from cyxnode.cli import main
from cyxnode.cli.sim.sim import sim
from cyxnode.protocol.errors import LocalError
from cyxnode.simulation.plan import Plan
from cyxnode.simulation.report.report import crashed
from cyxnode.simulation.sweep import process
from cyxnode.simulation.sweep.process import RunProcesses
from support.harness.patience import HANG_S
from support.processes.commands import until

TINY = ["--peers", "4", "--minutes", "0.5", "--jobs", "1", "--buyers", "1", "--steps", "60"]


def invoke_sim(*arguments: str) -> Any:
    return CliRunner().invoke(sim, arguments, standalone_mode=False)


@pytest.mark.long
def test_a_run_writes_json_and_html_reports_and_is_reproducible(tmp_path: Path) -> None:
    page = tmp_path / "report.html"
    result = invoke_sim("run", "--seed", "7", *TINY, "--json", "--html", str(page))
    report = json.loads(result.stdout)
    assert (result.return_value, report["jobs"], report["paid"], report["invariants_violated"]) == (0, 1, 1, [])
    assert report["profits"].keys() == {"honest", "juror", "buyer"} and "details" not in report
    assert report["trace_hash"] in page.read_text()
    replay = invoke_sim(*shlex.split(report["command"])[2:], "--json")
    assert json.loads(replay.stdout)["trace_hash"] == report["trace_hash"]


def test_a_run_imports_nothing_from_the_current_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "trio.py").write_text("raise SystemExit(1)")
    monkeypatch.chdir(tmp_path)
    with RunProcesses() as processes:
        assert processes.play(Plan(seed=1, peers=4, minutes=0.1, jobs=0))["invariants_violated"] == []


class RecordingRuns(RunProcesses):
    """Records each plan and reports a crash instead of running it."""

    plans: list[Plan]

    def play(self, plan: Plan, tell: Any = None) -> dict[str, Any]:
        self.plans.append(plan)
        return crashed(plan.seed, plan.command(), "planted")


@pytest.mark.parametrize(
    "plan",
    [
        Plan(seed=0),
        Plan(seed=12, peers=9, minutes=2.25, jobs=0, requesters=1, faults="harsh", haste=2.5, drop=(0, 9)),
        Plan(seed=1, cheaters=0.07, cheats=("faker", "jumper")),
        Plan(seed=2, faults="harsh", endpoint="none", nights=0.25),
        Plan(seed=2, endpoint="public,drops=0.5"),
        Plan(seed=3, peers=1, private=True, removals=0.25, accepts=0.5, steps=40, unattended=0.5),
    ],
)
def test_the_printed_command_runs_the_same_plan(plan: Plan, monkeypatch: pytest.MonkeyPatch) -> None:
    RecordingRuns.plans = []
    monkeypatch.setattr(process, "RunProcesses", RecordingRuns)
    assert CliRunner().invoke(main.cli, shlex.split(plan.command())[1:], standalone_mode=False).return_value == 8
    assert RecordingRuns.plans == [plan]


@pytest.mark.parametrize(
    "options", ["--removals 10%", "--accepts 10%", "--unattended 10%", "--endpoint public --private"]
)
def test_an_option_for_the_other_kind_of_network_is_refused(options: str) -> None:
    error = invoke_sim("run", *options.split()).exception
    assert isinstance(error, LocalError) and options.startswith(f"--{error.field}") and "--private" in error.fix


def test_an_unknown_cheat_is_refused_with_the_known_names() -> None:
    result = invoke_sim("run", "--cheat", "nonsense")
    assert isinstance(result.exception, LocalError) and "jumper" in result.exception.fix


@pytest.mark.long
def test_a_bug_is_found_shrunk_and_replayed(monkeypatch: pytest.MonkeyPatch) -> None:
    """The planted bug violates an invariant whenever a node crashes, and the shrunk command still reproduces it."""
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parent.parent))
    monkeypatch.setattr(process, "RunProcesses", functools.partial(RunProcesses, module="support.market.planted_world"))
    fault_options = ["--faults", "harsh", "--fault-rate", "40", "--endpoint", "none"]
    result = invoke_sim(
        "sweep", "--max-concurrency", "1", "--seeds", "30", "--shrink", "4", *TINY, *fault_options, "--json"
    )
    summary = json.loads(result.stdout)
    assert result.return_value == 8
    assert summary["invariants_violated"][0]["number"] == summary["shrunk_violations"][0]["number"] == 5
    replay = invoke_sim(*shlex.split(summary["shrunk_command"])[2:], "--json")
    assert json.loads(replay.stdout)["invariants_violated"] == summary["shrunk_violations"]


@pytest.mark.slow
def test_ctrl_c_leaves_no_process_behind() -> None:
    command = [sys.executable, "-m", "cyxnode.cli.main", "sim", "run", "--peers", "30", "--minutes", "60"]
    child = subprocess.Popen(command, stderr=subprocess.PIPE, text=True)
    worlds = until(psutil.Process(child.pid).children, "a world is started")
    child.send_signal(signal.SIGINT)
    _, stderr = child.communicate(timeout=HANG_S)
    assert child.returncode == 130
    assert "Traceback" not in stderr
    assert all(not world.is_running() or world.status() == psutil.STATUS_ZOMBIE for world in worlds)
