"""Every address in these tests belongs to a network namespace of the test, and no route leads out of them."""

from contextlib import closing

import pytest

from support.network.nat_world import NatWorld, why_not


@pytest.fixture(scope="module")
def world():
    if reason := why_not():
        pytest.fail(f"these tests need root: {reason}")
    with closing(NatWorld()) as namespaces:
        yield namespaces
