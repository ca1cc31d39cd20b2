"""Every address in these tests belongs to a network namespace of the test, and no route leads out of them."""

from contextlib import closing

import pytest

from support.network.nat_world import NatWorld, why_not

TIME_LIMIT_S = 3_600  # The first test of a file may install a whole system.


def pytest_itemcollected(item):
    item.add_marker(pytest.mark.time_limit(TIME_LIMIT_S))


@pytest.fixture(scope="module")
def world():
    if reason := why_not():
        pytest.fail(f"these tests need root: {reason}")
    with closing(NatWorld()) as namespaces:
        yield namespaces
