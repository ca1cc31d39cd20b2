"""A pytest plugin whose option `--shuffle-files SEED` runs the files in a random order.

That finds a test which depends on what another file has left behind in the process.
"""

import random

import pytest

from support.harness.durations import distribution_unit


def pytest_addoption(parser):
    parser.addoption("--shuffle-files", type=int, metavar="SEED", help="run the test files in a random order")


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config, items):
    seed = config.getoption("--shuffle-files")
    if seed is not None:
        units = sorted({distribution_unit(item.nodeid) for item in items})
        random.Random(seed).shuffle(units)
        positions = {unit: position for position, unit in enumerate(units)}
        items.sort(key=lambda item: positions[distribution_unit(item.nodeid)])
