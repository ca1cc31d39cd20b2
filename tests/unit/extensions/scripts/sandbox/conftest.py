"""Runs the tests that are marked `ordinary_account` under an account for which permissions and RLIMIT_NPROC apply.

Under any account but root, they simply run. Under root, the first such test of a file starts a second pytest as
`nobody`, which runs all that are selected in this file. Each test then reports its own result from that run.

A node may also run as root, where only the sandbox restrains a script. With `also_as_root=True`, a test runs twice.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from xml.etree import ElementTree

import pytest

from mock_cuda.user_host import NOBODY, as_nobody
from support.harness.hangs import WATCHDOG, time_limit_s

MARKER = "ordinary_account"
FAILURES = pytest.StashKey[dict[str, str]]()  # of a file's tests, by their names


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", f"{MARKER}(also_as_root): under root, the test runs as `nobody`")


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    """Report a test's result as `nobody`. Returning True keeps pytest from calling the test in this process."""
    marker = pyfuncitem.get_closest_marker(MARKER)
    if marker is None or os.geteuid():
        return None
    stash = pyfuncitem.getparent(pytest.Module).stash
    if FAILURES not in stash:
        stash[FAILURES] = {}  # If the second pytest is interrupted, no later test starts it again.
        stash[FAILURES] = failures_as_nobody(pyfuncitem.session, pyfuncitem.path)
    if failure := stash[FAILURES].get(pyfuncitem.name, "its run was interrupted"):
        pytest.fail(f"as nobody: {failure}", pytrace=False)
    return None if marker.kwargs.get("also_as_root") else True


def failures_as_nobody(session: pytest.Session, file: Path) -> dict[str, str]:
    """Run a file's selected tests, and return each one's failure or "" by its name. A skip counts as a failure."""
    items = [item for item in session.items if item.path == file and item.get_closest_marker(MARKER)]
    names = [item.name for item in items]
    limit_s = max(map(time_limit_s, items))
    watchdog = session.config.pluginmanager.get_plugin(WATCHDOG)
    if limit_s:  # The second pytest ends a hung test by itself, and goes on with the others.
        watchdog.expire_in((len(items) + 1) * limit_s)
    account = as_nobody([session.config.rootpath, Path(sys.prefix), Path(sys.base_prefix)])
    with tempfile.TemporaryDirectory() as home:
        shutil.chown(home, NOBODY, NOBODY)
        report = Path(home, "report.xml")
        options = ["-q", "-p", "no:cacheprovider", f"--basetemp={home}/tests", f"--junitxml={report}"]
        options += ["-o", "junit_logging=all", "-o", "junit_log_passing_tests=false", f"--time-limit={limit_s}"]
        command = [*account, sys.executable, "-B", "-m", "pytest", *options, *(f"{file}::{name}" for name in names)]
        variables = {"HOME": home, "PATH": os.defpath}
        process = subprocess.run(command, cwd=home, env=variables, capture_output=True, text=True)
        cases = ElementTree.parse(report).findall(".//testcase") if report.exists() else []
    if limit_s:
        watchdog.expire_in(limit_s)
    failures = dict[str, str]()
    for case in cases:  # A case has children only if it has not passed. An error in its teardown may add a second case.
        name = case.attrib["name"]
        failures[name] = failures.get(name, "") + "".join(f"{part.tag}\n{part.text}\n" for part in case)
    run_failure = f"pytest has exited with code {process.returncode}\n{process.stdout}{process.stderr}"
    if process.returncode and not any(failures.values()):
        return dict.fromkeys(names, run_failure)
    return {name: failures.get(name, run_failure) for name in names}
