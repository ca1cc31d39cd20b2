"""A hung test fails with its stacks, and the run goes on.

The inner tests call `expire()` once they have reached their hang, so no outcome depends on the machine's speed.
"""

import json
import os
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from support.processes.commands import running

pytestmark = pytest.mark.slow

CONFTEST = """
import json, os, pytest

@pytest.fixture
def expire(pytestconfig):
    return lambda: pytestconfig.pluginmanager.get_plugin("hang-watchdog").expire_in(0)

def pytest_runtest_logreport(report):
    if "PYTEST_XDIST_WORKER" not in os.environ and (report.failed or report.when == "call"):
        with open("reports", "a") as file:
            print(json.dumps([report.nodeid.partition("::")[2], report.outcome, report.longreprtext]), file=file)
"""

PREAMBLE = """
import ctypes, os, pathlib, signal, socket, subprocess, sys, threading, time
import psutil, pytest, trio, trio.testing
from support.harness import hangs

CHILD = "import time\\ndef {0}():\\n print(flush=True); time.sleep(9999)\\n{0}()"

def start(name, **options):
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    child = subprocess.Popen([sys.executable, "-c", CHILD.format(name)], start_new_session=True, **pipes, **options)
    child.stdout.readline()
    pathlib.Path(f"{name}.pid").write_text(str(child.pid))
    return child

def note(event):
    with open("events", "a") as file:
        print(event, file=file)
"""

INTERRUPTED = """
from hypothesis import given, strategies

@pytest.fixture(scope="module")
def server():
    with start("shared_server") as child:
        yield child
        child.kill()

def test_sleep(expire):
    try:
        expire(); time.sleep(9999)
    except Exception:
        note("caught")

def test_lock(expire):
    expire(); threading.Event().wait()

def test_busy(expire):
    expire()
    while True:
        pass

def test_swallowed(expire):
    try:
        expire(); time.sleep(9999)
    except BaseException:
        pass

@pytest.mark.xfail
def test_expected_to_fail(expire):
    expire(); time.sleep(9999)

def test_children(server, expire):
    start("bare_child", env={})
    subprocess.run("sleep 9999 & echo $! > orphan.pid", shell=True)
    with start("own_child") as child:
        expire(); child.communicate()

def test_only_shared_processes_are_left(server):
    assert server.poll() is None
    for name in "bare_child", "orphan", "own_child":
        try:
            assert psutil.Process(int(pathlib.Path(f"{name}.pid").read_text())).status() == psutil.STATUS_ZOMBIE
        except psutil.NoSuchProcess:
            pass

async def test_trio(expire):
    async def inner_wait():
        await trio.sleep_forever()
    async def outer_wait():
        try:
            await inner_wait()
        finally:
            note("task cleaned up")
    async def other_run():
        ready.set()
        await trio.sleep_forever()
    ready = threading.Event()
    threading.Thread(target=trio.run, args=[other_run], name="other thread", daemon=True).start()
    ready.wait()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(outer_wait)
        await trio.testing.wait_all_tasks_blocked()
        expire()

async def test_virtual_time(autojump_clock, expire):
    expire()
    while True:
        await trio.sleep(1)

async def test_busy_task(expire):
    expire()
    while True:
        pass

async def test_thread(expire):
    await trio.to_thread.run_sync(lambda: (expire(), time.sleep(9999)))

def test_hypothesis(expire):
    @given(strategies.integers())
    def check(number):
        note("example")
        expire(); time.sleep(9999)
    check()

def test_playwright(expire):
    from playwright.sync_api import sync_playwright
    with socket.create_server(("127.0.0.1", 0)) as listener, sync_playwright() as driver:
        connections = []
        threading.Thread(target=lambda: (connections.append(listener.accept()), expire()), daemon=True).start()
        driver.request.new_context().get(f"http://127.0.0.1:{listener.getsockname()[1]}", timeout=0)

@pytest.fixture(scope="module")
def hung_setup(pytestconfig):
    note("set-up")
    pytestconfig.pluginmanager.get_plugin("hang-watchdog").expire_in(0); time.sleep(9999)

def test_setup(hung_setup):
    pass

def test_same_setup(hung_setup):
    pass

@pytest.fixture
def outer_fixture():
    yield
    note("outer teardown")

@pytest.fixture
def hung_teardown(outer_fixture, expire):
    yield
    expire(); time.sleep(9999)

def test_teardown(hung_teardown, expire):
    expire(); time.sleep(9999)

def test_healthy():
    pass

@pytest.mark.time_limit(0.01)
def test_marker():
    time.sleep(9999)
"""

UNINTERRUPTIBLE = """
def test_before():
    pass

def test_native(pytestconfig):
    note("native")
    start("native_child")
    watchdog = pytestconfig.pluginmanager.get_plugin("hang-watchdog")
    hangs.GRACE_S = 0.01
    with watchdog._condition:  # The watchdog must not run before the GIL is held.
        watchdog.expire_in(0); ctypes.PyDLL(None).sleep(9999)

def test_between():
    pass

def test_stubborn(expire):
    note("stubborn")
    start("stubborn_child", env={})
    while True:
        try:
            expire(); time.sleep(9999)
        except BaseException:
            pass

def test_after():
    pass
"""

CTRL_C = """
def test_first():
    note("first")

def test_interrupted():
    while not os.path.exists("reports"):
        time.sleep(0.05)
    start("abandoned_child")
    os.kill(os.getppid(), signal.SIGINT)  # A terminal reaches only xdist's controller, as workers have own sessions.
    time.sleep(9999)
"""

LIMITS = """
def test_plain(request): note(hangs.time_limit_s(request.node))
@pytest.mark.slow
def test_slow(request): note(hangs.time_limit_s(request.node))
@pytest.mark.gpu
def test_gpu(request): note(hangs.time_limit_s(request.node))
@pytest.mark.long
@pytest.mark.soak
def test_soak(request): note(hangs.time_limit_s(request.node))
@pytest.mark.soak
@pytest.mark.time_limit(999)
def test_marker(request): note(hangs.time_limit_s(request.node))
"""


class Session:
    """A finished pytest run of the given test files, with its reports and the events that its tests have noted."""

    def __init__(self, folder, sources, *options):
        self.folder = folder
        (folder / "pytest.ini").write_text("[pytest]\ntrio_mode = true\nmarkers =\n slow\n long\n gpu\n soak\n")
        (folder / "conftest.py").write_text(CONFTEST)
        for number, source in enumerate(sources):
            (folder / f"test_{number}.py").write_text(PREAMBLE + source)
        environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
        environment |= {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTHONPATH": str(Path(__file__).parents[2])}
        plugins = ["-p", "support.harness.hangs", "-p", "pytest_trio.plugin"]
        command = [sys.executable, "-m", "pytest", "-q", "--tb=short", *plugins, *options]
        result = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)
        self.output = result.stdout + result.stderr
        assert (folder / "reports").exists(), self.output
        self.reports = [json.loads(line) for line in (folder / "reports").read_text().splitlines()]
        self.events = (folder / "events").read_text().splitlines()

    def outcomes(self, test):
        return [outcome for name, outcome, _text in self.reports if name == test]

    def text(self, test):
        return "".join(text for name, _outcome, text in self.reports if name == test)

    def is_running(self, child):
        try:
            return bool(running([psutil.Process(int((self.folder / f"{child}.pid").read_text()))]))
        except psutil.NoSuchProcess:
            return False


@pytest.fixture(scope="module")
def interrupted(tmp_path_factory):
    return Session(tmp_path_factory.mktemp("interrupted"), [INTERRUPTED])


@pytest.fixture(scope="module")
def crashed(tmp_path_factory):
    folder = tmp_path_factory.mktemp("crashed")
    (folder / "tests").mkdir()
    (folder / "tests/durations.tsv").touch()
    sources = ["def test_first(): pass", "def test_second(): pass", UNINTERRUPTIBLE, "def test_last(): pass"]
    plugins = ["-p", "xdist.plugin", "-p", "support.harness.durations"]
    return Session(folder, sources, *plugins, "-n", "2", "--dist", "loadfile", "--no-loadscope-reorder")


@pytest.mark.parametrize(
    "hang",
    [
        "sleep",
        "lock",
        "busy",
        "swallowed",
        "expected_to_fail",
        "children",
        "trio",
        "virtual_time",
        "busy_task",
        "thread",
        "hypothesis",
        "playwright",
    ],
)
def test_a_hung_test_fails_at_the_first_interrupt(interrupted, hang):
    assert interrupted.outcomes(f"test_{hang}") == ["failed"], interrupted.output
    text = interrupted.text(f"test_{hang}")
    assert text.startswith("The test has reached its time limit of 300 s.")
    assert f"in test_{hang}\n" in text
    assert "still hangs" not in text


def test_the_run_goes_on(interrupted):
    assert interrupted.outcomes("test_healthy") == ["passed"]


def test_the_timer_runs_by_itself(interrupted):
    assert "time limit of 0.01 s" in interrupted.text("test_marker")


def test_the_interrupt_is_not_an_ordinary_exception(interrupted):
    assert "caught" not in interrupted.events
    assert interrupted.events.count("example") == 1  # hypothesis has not replayed it


def test_the_report_shows_all_threads_and_trio_runs(interrupted):
    text = interrupted.text("test_trio")
    assert "Thread MainThread:" in text and "Thread other thread:" in text
    assert text.count("Trio run:") == 2
    assert "in inner_wait\n" in text and "other_run:\n" in text
    assert "task cleaned up" in interrupted.events


def test_the_report_shows_the_stacks_of_children(interrupted):
    assert "line 3 in own_child\n" in interrupted.output and "line 3 in shared_server\n" in interrupted.output
    text = interrupted.text("test_children")
    assert "): sleep 9999\n" in text
    assert "bare_child (<string>:3)" in text or "No stacks: " in text  # py-spy needs a privilege


def test_only_the_hung_tests_processes_are_killed(interrupted):
    assert interrupted.outcomes("test_only_shared_processes_are_left") == ["passed"]


def test_a_shared_fixture_hangs_only_once(interrupted):
    assert interrupted.outcomes("test_setup") == interrupted.outcomes("test_same_setup") == ["failed"]
    assert interrupted.events.count("set-up") == 1


def test_a_hung_teardown_ends_and_the_other_fixtures_are_torn_down(interrupted):
    assert interrupted.outcomes("test_teardown") == ["failed", "failed"]
    assert "in hung_teardown\n" in interrupted.text("test_teardown")
    assert "outer teardown" in interrupted.events


@pytest.mark.parametrize(("hang", "reason"), [("native", "Timeout ("), ("stubborn", "cannot be interrupted")])
def test_a_test_that_cannot_be_interrupted_ends_its_worker_once(crashed, hang, reason):
    assert crashed.outcomes(f"test_{hang}") == ["failed"], crashed.output
    assert crashed.events.count(hang) == 1
    text = crashed.text(f"test_{hang}")
    assert reason in text and f"in test_{hang}\n" in text and f"{hang}_child" in text
    assert reason in crashed.output
    assert not crashed.is_running(f"{hang}_child")


def test_the_other_tests_of_an_ended_worker_run_once(crashed):
    for name in "first", "second", "before", "between", "after", "last":
        assert crashed.outcomes(f"test_{name}") == ["passed"], crashed.output


def test_ctrl_c_leaves_no_process_of_a_test(tmp_path):
    session = Session(tmp_path, [CTRL_C], "-p", "xdist.plugin", "-n", "1")
    assert "KeyboardInterrupt" in session.output and not session.is_running("abandoned_child")


@pytest.mark.parametrize(
    ("options", "limits_s"),
    [
        ([], [300, 600, 1_800, 5_400, 999]),
        (["--time-limit", "777"], [777] * 5),
        (["--time-limit", "0"], [0] * 5),
        (["--pdb"], [0] * 5),
    ],
)
def test_markers_and_options_set_the_limit(tmp_path, options, limits_s):
    assert list(map(float, Session(tmp_path, [LIMITS], *options).events)) == limits_s
