"""Profiles of hypothesis: no deadline, since the machine may be busy; the same examples every time in CI."""

from __future__ import annotations

import gc
import logging
import os
import signal
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest
import structlog
from hypothesis import settings

import cyxnode.p2p  # noqa: F401 -- lets tests import libp2p where fastecdsa is not installed
from cyxnode.ledger.contracts import layout

pytest_plugins = ["mock_cuda.fixtures"]

settings.register_profile("local", deadline=None)
settings.register_profile("ci", deadline=None, derandomize=True, print_blob=True)
settings.load_profile("ci" if os.environ.get("CI") else "local")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--program", type=Path, help="test this build of the program (mutate_program.py)")


def pytest_configure(config: pytest.Config) -> None:
    # Whoever starts the tests in the background of a script has Ctrl-C ignored, and so has all that they start.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    if config.getoption("--program"):
        layout.PROGRAM_PATH = config.getoption("--program")


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """One file of each folder after the other: of those that run side by side some compute while others wait."""
    places: dict[Path, int] = {}
    seen = Counter[str]()
    for path in dict.fromkeys(item.path for item in items):
        folder = path.relative_to(Path(__file__).parent).parts[0]
        places[path] = seen[folder]
        seen[folder] += 1
    items.sort(key=lambda item: places[item.path])


def pytest_collection_finish() -> None:
    """All that was imported stays: no search for garbage has to pass through it, which takes a tenth of the time."""
    gc.collect()
    gc.freeze()


@pytest.fixture(autouse=True)
def untraced() -> None:
    """PyTorch writes down all that it traces for whoever listens to this logger, and pytest listens to each one that
    keeps its records to itself."""
    logging.getLogger("torch.__trace").propagate = True


@pytest.fixture(autouse=True)
def plain_logs() -> Iterator[None]:
    """A command that ran in this process configured logging onto a stream that is closed by now. Tracebacks are plain:
    with the local variables of a whole world in them one takes a minute."""
    renderer = structlog.dev.ConsoleRenderer(colors=False, exception_formatter=structlog.dev.plain_traceback)
    structlog.configure(processors=[structlog.processors.add_log_level, renderer])
    yield
    structlog.reset_defaults()
