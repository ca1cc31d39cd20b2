"""Loads the plugins of the test harness, and gives each test the same process state wherever it runs."""

from __future__ import annotations

import gc
import logging
import os
import random
import signal
import sys
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import patch

import pytest
import structlog
from hypothesis import HealthCheck, settings

import cyxnode.p2p  # noqa: F401 -- lets tests import libp2p without the packages that the installer skips
from cyxnode.common.files import default_home
from cyxnode.common.frame_stack import reserves_frames
from cyxnode.ledger.contracts import layout

pytest_plugins = [
    "support.harness.clocks",
    "mock_cuda.fixtures",
    "support.harness.skips",
    "support.harness.durations",
    "support.harness.hangs",
    "support.harness.suites",
    "support.harness.shuffling",
    "support.harness.late_imports",
]
os.environ.setdefault("OMP_WAIT_POLICY", "PASSIVE")  # as in a worker: the threads of a recheck must not spin
os.environ.setdefault("OMP_NUM_THREADS", "1")  # Many nodes share the cores, so threads would wait for each other.
os.environ["CYXNODE_UPNP"] = "0"  # no test may search the real LAN for a router, or open its ports
# No node of a test may keep the real machine awake, or be paused when it sleeps.
os.environ["DBUS_SYSTEM_BUS_ADDRESS"] = os.environ["DBUS_SESSION_BUS_ADDRESS"] = "unix:path=/nonexistent"

# The machine may be busy, so hypothesis does not time anything. It tries the same examples in each run, unless
# `--hypothesis-profile random` is given.
UNTIMED = settings(deadline=None, suppress_health_check=[HealthCheck.too_slow], print_blob=True)
settings.register_profile("random", UNTIMED, derandomize=False)
settings.register_profile("fixed", UNTIMED, derandomize=True, database=None)
settings.load_profile("fixed")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--program", type=Path, help="test this build of the program (mutate_program.py)")


def pytest_configure(config: pytest.Config) -> None:
    # Whoever starts the tests in the background of a script has Ctrl-C ignored, and so has all that they start.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    if hasattr(config, "workerinput") and hasattr(os, "setsid"):
        # Linux shares the CPU equally between sessions, and each node that a test starts has its own. In one session,
        # all test processes together would get only as much as one node.
        os.setsid()
    if config.getoption("--program"):
        layout.PROGRAM_PATH = config.getoption("--program")


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Iterator[None]:
    """Pause the garbage collector while tests are imported, and keep their objects out of all later collections."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.collect()
        gc.freeze()
        gc.set_threshold(20_000)
        gc.enable()


@pytest.hookimpl(tryfirst=True)
@reserves_frames
def pytest_make_collect_report(collector: pytest.Collector) -> pytest.CollectReport:
    """Collect as pytest does, with reserved frames. A hook's wrapper is a generator, which cannot reserve any."""
    return collector.config.pluginmanager.get_plugin("runner").pytest_make_collect_report(collector)


@pytest.hookimpl(tryfirst=True)
@reserves_frames
def pytest_runtest_protocol(item: pytest.Item, nextitem: pytest.Item | None) -> bool:
    """Run a test as pytest does, with reserved frames."""
    return item.config.pluginmanager.get_plugin("runner").pytest_runtest_protocol(item, nextitem)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup() -> None:
    """Seed the global generators, so that a test's random weights and data do not depend on the tests before it."""
    random.seed(0)
    if numpy := sys.modules.get("numpy"):
        numpy.random.seed(0)
    if torch := sys.modules.get("torch"):
        torch.default_generator.manual_seed(0)


@pytest.hookimpl(specname="pytest_runtest_setup", tryfirst=True)
def pytest_stop_trace_log() -> None:
    """PyTorch describes every tensor that it traces, with a stack trace, if this logger has a handler. pytest adds its
    handlers to each logger that does not propagate, some of them for the whole session."""
    trace_logger = logging.getLogger("torch.__trace")
    trace_logger.propagate = True
    trace_logger.handlers.clear()


@pytest.fixture(scope="session", autouse=True)
def local_homes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Keep the local networks of this process, and the results that outlast them, out of the developer's home."""
    own_home = default_home()

    def home() -> Path:
        return tmp_path_factory.getbasetemp() / "default-home" if default_home() == own_home else default_home()

    with patch("cyxnode.client.local.temporary_home.default_home", home):
        yield


@pytest.fixture
def all_cores(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the nodes that a test starts use a thread for each core, as they do for users."""
    monkeypatch.delenv("OMP_NUM_THREADS")


@pytest.fixture
def ray_package(tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the option `--ray` find a package `ray`, whether or not the extra is installed. The package is empty."""
    folder = tmp_path_factory.mktemp("ray")
    (folder / "ray.py").touch()
    monkeypatch.syspath_prepend(folder)


@pytest.fixture(autouse=True)
def clean_floating_point() -> None:
    """LiteSVM leaves the x87 registers full, so the next scalar remainder in this process is NaN, and frees those that
    it used. This one is sacrificed. Only tests run a chain and PyTorch in one process."""
    if torch := sys.modules.get("torch"):
        torch.ones(1, device="cpu").remainder(2)


@pytest.fixture(autouse=True)
def plain_logs() -> Iterator[None]:
    """A command that ran in this process configured logging onto a stream that is closed by now. Tracebacks are plain:
    with the local variables of a whole world in them one takes a minute."""
    renderer = structlog.dev.ConsoleRenderer(colors=False, exception_formatter=structlog.dev.plain_traceback)
    structlog.configure(processors=[structlog.processors.add_log_level, renderer])
    yield
    structlog.reset_defaults()
