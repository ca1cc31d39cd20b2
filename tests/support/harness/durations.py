"""A pytest plugin that records how long each test takes, by the clock and in CPU time.

On a busy machine the clock says little about a test's cost. The CPU time includes the processes that the test has
waited for, and goes to the test during which they end.
"""

import os
import time
from pathlib import Path

import pytest


def pytest_addoption(parser):
    parser.addoption("--record-durations", type=Path, help="append each test's seconds and CPU seconds to this file")


def cpu_seconds():
    times = os.times()
    return times.user + times.system + times.children_user + times.children_system


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item):
    began_at_s = time.monotonic()
    earlier_cpu_s = cpu_seconds()
    try:
        return (yield)
    finally:
        if path := item.config.getoption("--record-durations"):
            with (item.config.invocation_params.dir / path).open("a") as file:
                file.write(f"{time.monotonic() - began_at_s:.2f}\t{cpu_seconds() - earlier_cpu_s:.2f}\t{item.nodeid}\n")
