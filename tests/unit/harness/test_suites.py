"""Each test is in exactly one of the core, the gate and the suites, and `make suite` runs and reports them."""

import ast
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from support.harness.suite_table import GATE_NAMES, KINDS, TABLE, owners, read_suites

ROOT = Path(__file__).parents[3]
TESTS = ROOT / "tests"
SUITES = read_suites(ROOT)

SMALL_TABLE = """
[core]
setup = ["installed"]
quick = ["core"]

[gate]
setup = ["installed"]
quick = [".", "core/test_extra.py"]
long = ["other/test_b.py::test_long[1]"]

[suites.first]
setup = ["installed"]
rest = ["core", "other"]

[suites.second]
setup = ["installed"]
rest = ["other/test_b.py::test_soak"]
"""
SMALL_FILE = """
import os
import pytest

def test_quick(): pass

@pytest.mark.long
@pytest.mark.parametrize("case", [1, 10])
def test_long(case):
    assert "BREAK" not in os.environ or case == 1

@pytest.mark.long
@pytest.mark.soak
def test_soak(): pass
"""
INTERRUPTED_FILE = """
import os, signal, time

def test_failing(): 1 / 0

def test_interrupted():
    os.killpg(0, signal.SIGINT)
    time.sleep(1_000)
"""
SMALL_MAKEFILE = "installed static:\n\t@echo made $@\n"


def files_with_tests():
    paths = (path for path in TESTS.rglob("*.py") if re.fullmatch(r"test_.*|.*_test", path.stem))
    return sorted(path.relative_to(TESTS).as_posix() for path in paths if "node_modules" not in path.parts)


def uses_gpu_marker(path):
    source = path.read_text()
    nodes = ast.walk(ast.parse(source)) if "mark.gpu" in source else ()
    return any(isinstance(node, ast.Attribute) and ast.unparse(node).endswith("mark.gpu") for node in nodes)


def test_a_test_of_any_kind_in_any_file_has_exactly_one_suite():
    """This holds whatever markers a test has or gets. Only a file that uses the marker `gpu` can have GPU tests."""
    selected_names = {selector.prefix for suite in SUITES.values() for selector in suite.selectors}
    names = [*files_with_tests(), *(name for name in selected_names if "::" in name)]
    misplaced = {}
    for name in names:
        kinds = [kind for kind in KINDS if kind != "gpu" or uses_gpu_marker(TESTS / name.partition("::")[0])]
        misplaced |= {(name, kind): found for kind in kinds if len(found := owners(SUITES, name, kind)) != 1}
    assert len(names) > 800 and misplaced == {}


def test_each_selector_names_a_file_and_a_function_that_exist():
    """Otherwise a renamed test would leave the gate unnoticed."""
    for selector in (selector for suite in SUITES.values() for selector in suite.selectors):
        assert (TESTS / selector.path).exists(), selector.prefix
        if function_name := selector.prefix.partition("::")[2].partition("[")[0]:
            statements = ast.parse((TESTS / selector.path).read_text()).body
            assert function_name in {getattr(statement, "name", None) for statement in statements}, selector.prefix


def test_the_gate_opens_the_home_of_the_newest_release():
    newest_release = re.search(r"^## \S+ \(commit (\w+)\)", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)[1]
    test_id = f"releases/test_releases.py::test_the_stored_home_of_each_release_opens_completely[{newest_release}]"
    assert owners(SUITES, test_id, "long") == ["gate"]


def test_each_suite_is_set_up_by_make_targets_and_described():
    targets = set(re.findall(r"^([\w-]+):", (ROOT / "Makefile").read_text(), re.MULTILINE))
    for suite in SUITES.values():
        assert suite.setup_targets and targets.issuperset(suite.setup_targets), suite.name
        assert suite.covers or suite.name in GATE_NAMES


@pytest.fixture
def repository(tmp_path):
    """A repository with two test files, the real runner and the real plugins."""
    for name in ("tests/core/test_a.py", "tests/other/test_b.py"):
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).write_text(SMALL_FILE)
    (tmp_path / TABLE).write_text(SMALL_TABLE)
    (tmp_path / "tests" / "durations.tsv").touch()
    (tmp_path / "Makefile").write_text(SMALL_MAKEFILE)
    plugins = ["support.harness.suites", "support.harness.durations"]
    (tmp_path / "tests" / "conftest.py").write_text(f"pytest_plugins = {plugins}\n")
    (tmp_path / "pytest.ini").write_text("[pytest]\naddopts = -p xdist\ntestpaths = tests\nmarkers =\n long\n soak\n")
    (tmp_path / "first").mkdir()  # pytest must not take the name of a suite for this folder.
    (tmp_path / "scripts").mkdir()
    shutil.copy(ROOT / "scripts" / "run_suites.py", tmp_path / "scripts")
    return tmp_path


def run_suites(repository, *arguments, **variables):
    inherited = {name: value for name, value in os.environ.items() if not name.startswith(("MAKE", "PYTEST_"))}
    environment = inherited | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTHONPATH": str(TESTS), **variables}
    command = [sys.executable, "scripts/run_suites.py", "--processes=0", *arguments]
    return subprocess.run(
        command, cwd=repository, env=environment, capture_output=True, text=True, start_new_session=True
    )


def recorded_tests(repository, name):
    lines = (repository / "build" / "tests" / f"{name}.tsv").read_text().splitlines()
    return [line.split("\t")[2].removeprefix("tests/") for line in lines]


@pytest.mark.slow
def test_a_run_of_all_suites_runs_each_test_once_and_names_those_that_failed(repository):
    process = run_suites(repository, "--all", BREAK="1")
    assert {name: recorded_tests(repository, name) for name in read_suites(repository)} == {
        "core": ["core/test_a.py::test_quick"],
        "gate": ["other/test_b.py::test_quick", "other/test_b.py::test_long[1]"],
        "first": [
            "core/test_a.py::test_long[1]",
            "core/test_a.py::test_long[10]",
            "core/test_a.py::test_soak",
            "other/test_b.py::test_long[10]",
        ],
        "second": ["other/test_b.py::test_soak"],
    }
    report = process.stdout.rpartition("made static")[2]
    verdicts = dict(re.findall(r"^(\w+) +(passed|FAILED) in", report, re.MULTILINE))
    assert verdicts == {"core": "passed", "gate": "passed", "first": "FAILED", "second": "passed", "static": "passed"}
    failed_tests = re.findall(r"FAILED (tests/\S+)", report)
    assert failed_tests == ["tests/core/test_a.py::test_long[10]", "tests/other/test_b.py::test_long[10]"]
    assert (process.returncode, process.stderr) == (1, "failed: first\n")


@pytest.mark.slow
def test_ctrl_c_stops_the_run_and_shows_the_failures_so_far(repository):
    (repository / "tests" / "core" / "test_a.py").write_text(INTERRUPTED_FILE)
    process = run_suites(repository, "core", "gate")
    output, _, report = process.stdout.rpartition("core         interrupted in")
    assert "ZeroDivisionError" in output and "FAILED tests/core/test_a.py::test_failing" in report
    assert process.returncode == 130 and "== gate" not in output


@pytest.mark.slow
@pytest.mark.parametrize("processes", [0, 1])
def test_a_test_without_a_suite_fails_the_gate(repository, processes):
    (repository / "tests" / "test_new.py").write_text(SMALL_FILE)
    process = run_suites(repository, "gate", f"--processes={processes}")
    assert process.returncode == 1
    assert (
        "the long test tests/test_new.py::test_long[1] is in no suite (fix: edit tests/suites.toml)" in process.stdout
    )


@pytest.mark.slow
def test_a_suite_imports_no_file_of_another(repository):
    for name in ("other/test_b.py", "core/test_extra.py"):
        (repository / "tests" / name).write_text("import a_package_that_only_other_suites_install\n")
    process = run_suites(repository, "core")
    assert process.returncode == 0, process.stdout


def test_a_suite_whose_setup_fails_is_not_run(repository):
    (repository / "Makefile").write_text("installed:\n\tfalse\n")
    process = run_suites(repository, "first")
    assert (process.returncode, process.stderr) == (1, "failed: first\n")
    assert "test session starts" not in process.stdout


@pytest.mark.parametrize(("names", "problem"), [(["frist"], "there is no suite 'frist'"), ([], "no suite is given")])
def test_a_wrong_name_is_refused_with_the_right_ones(repository, names, problem):
    process = run_suites(repository, *names)
    assert (process.returncode, process.stderr) == (
        2,
        f"error: NAME: {problem} (fix: choose from core, gate, first, second)\n",
    )
