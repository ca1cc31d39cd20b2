"""In the gate and the suites, a test that lacks a package or program fails."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

TESTS = """
import pytest

def test_cores():
    pytest.skip("needs two CPU cores")

def test_program():
    pytest.skip("NO ollama HERE")
"""


@pytest.mark.slow
@pytest.mark.parametrize(("required", "summary"), [("", "3 skipped"), ("1", "1 failed, 1 skipped, 1 error")])
def test_only_what_the_machine_lacks_may_be_skipped(tmp_path, required, summary):
    (tmp_path / "test_one.py").write_text(TESTS)
    (tmp_path / "test_two.py").write_text("import pytest\npytest.importorskip('no_such_package')\n")
    settings = {"REQUIRE_ALL_TESTS": required, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    environment = {**os.environ, **settings, "PYTHONPATH": str(Path(__file__).parents[2])}
    command = [sys.executable, "-m", "pytest", "-q", "-p", "support.harness.skips", "--continue-on-collection-errors"]
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    assert done.stdout.splitlines()[-1].startswith(summary), done.stdout
