"""The pytest plugin. A test that is marked `gpu` runs only under the Python of `.venv/cuda`."""

from __future__ import annotations

import json
from collections.abc import Iterator

import pytest

import mock_cuda
from cyxnode.executor.device.determinism import configure_environment

if mock_cuda.is_active():
    configure_environment()  # as in a worker, and before a folder's conftest.py imports torch


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if not mock_cuda.is_active():
        config.hook.pytest_deselected(items=[item for item in items if item.get_closest_marker("gpu")])
        items[:] = [item for item in items if not item.get_closest_marker("gpu")]


@pytest.fixture
def device() -> Iterator[object]:
    """`cuda:0` as a worker has it: idle, with default settings and no counts. A race fails the test."""
    import torch

    from cyxnode.executor.device.determinism import choose_device, pin_torch

    assert mock_cuda.is_active(), "mark this test with `pytest.mark.gpu`"
    pin_torch()
    torch.cuda.synchronize()
    mock_cuda.reset()
    mock_cuda.configure(abort_on_race=False)
    mock_cuda.take_counts()
    mock_cuda.take_races()
    yield choose_device("cuda")
    mock_cuda.reset()
    assert not mock_cuda.take_races()


@pytest.fixture
def gpu_processes():
    """A function that takes the settings of the processes that the test starts from then on, workers included."""
    with pytest.MonkeyPatch.context() as patch:
        yield lambda **settings: patch.setenv(mock_cuda.VARIABLE, json.dumps(settings))
    if mock_cuda.is_active():
        mock_cuda.reset()  # It reads the variable, so an earlier reset would pass these settings on to later tests.
