"""Benchmarks store their results with their origin, and the published tables equal the stored results."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

sys.path.append(str(Path(__file__).parents[3] / "benchmarks"))
from reporting import store, tables
from reporting.markdown import Comparison, Count, Figure, comparison_table, missed_table


def git(*arguments):
    identity = ["-c", "user.name=Test", "-c", "user.email=test@example.org", "-c", "commit.gpgsign=false"]
    return subprocess.check_output(["git", *identity, *arguments], cwd=store.ROOT, text=True).strip()


@pytest.fixture
def results(tmp_path, monkeypatch):
    """Return the results folder of a new repository that has one commit on main."""
    folder = tmp_path / "benchmarks" / "results"
    monkeypatch.setattr(store, "ROOT", tmp_path)
    monkeypatch.setenv("BENCHMARK_RESULTS", str(folder))
    monkeypatch.setattr(sys, "argv", ["benchmarks/speed.py"])
    (tmp_path / "code.py").write_text("")
    git("init", "-q", "-b", "main")
    git("add", ".")
    git("commit", "-qm", "Add code")
    return folder


@pytest.mark.parametrize("name", tables.WRITERS)
def test_a_published_table_equals_the_stored_results(name):
    page = store.ROOT / ("README.md" if name == "headline figures" else "docs/reference/figures.md")
    expected = f"<!-- generated: {name} -->\n{tables.WRITERS[name]()}\n<!-- end: {name} -->"
    assert expected in page.read_text(), "run: python scripts/write_docs.py"


def test_a_partial_run_replaces_only_its_own_figures(results):
    store.store_result("speed", {"cnn": 1, "gpt": 2})
    first_commit = git("rev-parse", "HEAD")
    git("add", ".")
    git("commit", "-qm", "Add a result")
    sys.argv += ["--only", "gpt"]
    store.store_result("speed", {"gpt": 3})
    store.store_result("speed", {"gpt": 4})
    stored = store.read_result(results / "speed.json")
    assert [(run["commit"], run["command"], run["keys"]) for run in stored.pop("runs")] == [
        (first_commit, "speed.py", ["cnn"]),
        (git("rev-parse", "HEAD"), "speed.py --only gpt", ["gpt"]),
    ]
    assert stored == {"cnn": 1, "gpt": 4}


def test_a_variant_has_its_own_file_and_nothing_is_added_to_the_output(results, capsys):
    store.store_result("speed", {"cnn": 1}, device="cuda", short=True, only=None)
    assert [path.name for path in results.iterdir()] == ["speed_device-cuda_short.json"]
    assert not capsys.readouterr().out


def test_code_that_is_not_on_main_stores_nothing(results, capsys):
    (store.ROOT / "code.py").write_text("changed = True")
    store.store_result("speed", {"cnn": 1})
    assert "uncommitted changes" in capsys.readouterr().err
    git("switch", "-qc", "topic")
    git("commit", "-qam", "Change code")
    store.store_result("speed", {"cnn": 1})
    assert "not on the branch main" in capsys.readouterr().err
    assert not results.exists()


@pytest.mark.parametrize(
    ("stored", "options", "cell"),
    [
        ({"ratio": 1.05}, {"at_most": 1.05}, "1.05"),
        ({"ratio": 1.051}, {"at_most": 1.05}, "**1.05 (missed)**"),
        ({"ratio": 0.8}, {"at_least": 0.9}, "**0.80 (missed)**"),
        ({"ratio": 2}, {"at_most": 0, "derive": lambda cases: Count(cases, 1_400)}, "**2 of 1,400 (missed)**"),
        ({"other": 1}, {}, "not measured"),
    ],
)
def test_a_miss_or_a_missing_result_is_marked(tmp_path, stored, options, cell):
    (tmp_path / "speed.json").write_text(json.dumps(stored))
    assert Figure("Speed", "speed", "ratio", **options).measured_cell(tmp_path) == cell


def test_a_comparison_shows_an_unfavourable_value_without_its_target_and_with_the_cpu_of_its_run(tmp_path):
    runs = [
        {"machine": "2 cores of AMD EPYC, 24 GiB, Linux", "keys": ["other"]},
        {"machine": "4 cores of Intel(R) Xeon(R) Processor @ 2.00GHz, 24 GiB, Linux", "keys": ["ratio"]},
    ]
    (tmp_path / "speed.json").write_text(json.dumps({"ratio": 1.27, "other": 1, "runs": runs}))
    comparison = Comparison("Time", "A peer", Figure("Speed", "speed", "ratio", at_most=1.1))
    row = comparison_table([comparison], tmp_path).splitlines()[-1]
    assert row == "| Time | A peer | 1.27 | 4 cores of Intel Xeon |"


def test_another_target_is_shown_only_while_it_is_missed(tmp_path):
    (tmp_path / "speed.json").write_text(json.dumps({"fast": 0.5, "slow": 2}))
    figures = [Figure(key, "speed", key, at_most=1) for key in ("fast", "slow", "absent")]
    assert missed_table(figures, tmp_path).splitlines()[2:] == [
        "| [speed](../../benchmarks/results/speed.json): slow | ≤ 1.00 | **2.00 (missed)** |"
    ]
