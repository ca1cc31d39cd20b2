"""The one local network that all long browser tests share. tests/conftest.py sends them to the same process."""

import pytest

from studio_world import local_studio


@pytest.fixture(scope="session")
def studio(tmp_path_factory):
    """A `cyxnode studio --local` with the identities `node` and `juror`. A test undoes what would disturb others."""
    pytest.importorskip("peft")
    with local_studio(tmp_path_factory.mktemp("studio")) as running_studio:
        yield running_studio
