"""Keeps the tokenizers that fine-tuning jobs store out of the real home folder."""

import pytest


@pytest.fixture(autouse=True, scope="module")
def temporary_home(tmp_path_factory):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("CYXNODE_HOME", str(tmp_path_factory.mktemp("home")))
        yield
