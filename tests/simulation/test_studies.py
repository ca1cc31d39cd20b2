"""Studies by `sim sweep` and `simulate`: their rows, intervals, files and refusals."""

from __future__ import annotations

import csv
import json
import shlex
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

import cyxnode
from cyxnode.cli.main import cli
from cyxnode.protocol.errors import LocalError
from cyxnode.simulation.plan import Plan
from cyxnode.simulation.report.curves import mean_with_interval, t_critical
from cyxnode.simulation.report.report import Report, crashed
from cyxnode.simulation.sweep.process import RunProcesses

RULE = "def price(job, node, market):\n    return job.fixed_price / 2\n"


@pytest.fixture
def plans(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> list[Plan]:
    """Record each plan and report a crash instead of running it. Seed 99 is interrupted."""
    recorded = []

    def play(self: RunProcesses, plan: Plan, on_progress: object = None) -> Report:
        if plan.seed == 99:
            raise KeyboardInterrupt
        recorded.append(plan)
        return crashed(plan.seed, plan.command(), "planted")

    monkeypatch.setattr(RunProcesses, "play", play)
    monkeypatch.chdir(tmp_path)
    return recorded


def sim(line: str) -> Result:
    return CliRunner().invoke(cli, ["sim", *shlex.split(line)], standalone_mode=False)


def read_table(path: Path | str) -> list[dict[str, str]]:
    return list(csv.DictReader(Path(path).read_text().splitlines()))


def page_data(path: Path | str) -> Any:
    return json.JSONDecoder().raw_decode(Path(path).read_text().partition("const R = ")[2])[0]


@pytest.mark.parametrize(("degrees", "expected"), [(1, 12.706), (2, 4.303), (4, 2.776), (9, 2.262), (120, 1.980)])
def test_critical_values_are_those_of_the_t_table(degrees: int, expected: float) -> None:
    assert t_critical(degrees) == pytest.approx(expected, abs=5e-4)


def test_an_interval_needs_two_seeds() -> None:
    assert mean_with_interval([1, 2, 3, 4, 5]) == {"seeds": 5, "mean": 3, "low": 1.036757, "high": 4.963243}
    assert mean_with_interval([2]) == {"seeds": 1, "mean": 2, "low": None, "high": None}
    assert mean_with_interval([])["mean"] is None


@pytest.mark.slow
def test_a_study_returns_and_writes_the_same_rows(tmp_path: Path) -> None:
    (tmp_path / "half.py").write_text(RULE)
    table, page = tmp_path / "runs.csv", tmp_path / "study.html"
    world: dict[str, Any] = {"peers": 4, "minutes": 0.1, "jobs": 1, "buyers": 1, "steps": 60}
    study = cyxnode.simulate(
        vary={"rule_share": [0, "100%"]},
        seeds=1,
        max_concurrency=1,
        table=table,
        html=page,
        price_rule=tmp_path / "half.py",
        **world,
    )
    fixed, halved = study.runs
    assert (fixed["rule_share"], halved["rule_share"], study.violations) == (0, 1, [])
    assert halved["price_cyx"] == pytest.approx(fixed["price_cyx"] / 2, abs=1e-6)
    assert (fixed["with_rule_profit_cyx"], halved["with_rule_profit_cyx"]) == (None, halved["profit_cyx"])
    assert [job["price_cyx"] for job in study.jobs] == [fixed["price_cyx"], halved["price_cyx"]]
    assert [(row["rule_share"], row["follows_rule"]) for row in study.providers] == [(0, False)] * 4 + [(1, True)] * 4
    rows = (*study.runs, *study.jobs, *study.providers, *study.summary)
    assert all(isinstance(cell, str | int | float | None) for row in rows for cell in row.values())
    assert read_table(table) == [{key: "" if run[key] is None else str(run[key]) for key in run} for run in study.runs]
    points = [(point["labels"], point["metrics"]["price_cyx"]["mean"]) for point in page_data(page)["points"]]
    assert points == [(["0%"], fixed["price_cyx"]), (["100%"], halved["price_cyx"])]


def test_every_combination_runs_despite_violations(plans: list[Plan]) -> None:
    result = sim(
        """sweep --vary buyers=1,2 --vary 'endpoint=none,"public,drops=0.5"' --jobs 3 --seeds 2 --from 5"""
        " --max-concurrency 1 --table runs.csv"
    )
    expected = [(seed, buyers, rpc) for seed in (5, 6) for buyers in (1, 2) for rpc in ("none", "public,drops=0.5")]
    assert plans == [Plan(seed, jobs=3, requesters=buyers, endpoint=rpc) for seed, buyers, rpc in expected]
    assert [(int(row["seed"]), int(row["buyers"]), row["endpoint"]) for row in read_table("runs.csv")] == expected
    assert result.return_value == 8 and all(plan.command() in result.stdout for plan in plans)


def test_an_option_may_be_valid_only_with_the_varied_one(plans: list[Plan]) -> None:
    result = sim("sweep --removals 10% --vary private=true --vary cheat=faker --seeds 1 --json")
    assert plans == [Plan(0, private=True, removals=0.1, cheats=("faker",))]
    assert json.loads(result.stdout)["runs"][0]["cheat"] == "faker"


def test_an_interruption_keeps_the_finished_runs(plans: list[Plan]) -> None:
    with pytest.raises(KeyboardInterrupt):
        cyxnode.simulate(first_seed=97, seeds=5, max_concurrency=1, table="runs.csv", html="study.html")
    assert [row["seed"] for row in read_table("runs.csv")] == ["97", "98"]
    assert (len(page_data("study.html")["runs"]), page_data("study.html")["planned_runs"]) == (2, 5)


@pytest.mark.slow
def test_a_file_name_stays_text_in_the_table_the_page_and_the_command(plans: list[Plan]) -> None:
    name = "=it's <b>.py"
    Path(name).write_text(RULE)
    cyxnode.simulate(vary={"price-rule": [name]}, rule_share=0.25, seeds=1, table="runs.csv", html="study.html")
    (row,) = read_table("runs.csv")
    assert row["price_rule"] == f"'{name}" and "<b>.py" not in Path("study.html").read_text()
    sim(row["command"].removeprefix("cyxnode sim "))
    assert plans == [Plan(0, price_rule=name, rule_share=0.25)] * 2


@pytest.mark.parametrize(
    ("options", "field"),
    [
        ("--vary peers", "vary"),
        ("--vary pears=6", "pears"),
        ("--vary peers=6,5001", "peers"),
        ("--vary peers=6,2", "peers"),
        ("--vary peers=6,6", "peers"),
        ("--vary peers=6 --vary peers=7", "peers"),
        ("--vary peers=6 --peers 7", "peers"),
        ("--vary peers=6 --vary jobs=1 --vary buyers=1", "vary"),
        ("--vary minutes=nan", "minutes"),
        ("--vary faults=none,mild", "faults"),
        ("--vary endpoint=slowish", "endpoint"),
        ("--vary cheat=faker,nobody", "cheat"),
        ("--vary removals=0%,10%", "removals"),
        ("--vary rule-share=0%,50%", "rule-share"),
        ("--vary price-rule=missing.py", "price-rule"),
        ("--price-rule empty.py", "price-rule"),
        ("--private --vary cheat=faker,silent-bidder", "cheat"),
        ("--vary peers=6,7 --seeds 1000000", "seeds"),
        ("--table missing/runs.csv", "table"),
        ("--html missing/study.html", "html"),
        ("--table same --html same", "html"),
    ],
)
def test_a_bad_option_is_refused_before_any_run(plans: list[Plan], options: str, field: str) -> None:
    Path("empty.py").touch()
    error = sim(f"sweep {options}").exception
    assert isinstance(error, LocalError) and error.fix
    assert (error.field, plans) == (field, [])


@pytest.mark.parametrize(
    ("name", "value"),
    [("pears", 6), ("peers", 6.5), ("cheaters", 20.0), ("seeds", 0), ("vary", {"peers": "6,12"}), ("table", 3)],
)
def test_a_bad_argument_is_refused_by_name(plans: list[Plan], name: str, value: Any) -> None:
    with pytest.raises(LocalError) as raised:
        cyxnode.simulate(**{name: value})
    assert (raised.value.field, plans) == (name, [])
