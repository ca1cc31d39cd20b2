"""A training step stays within its host waits, bytes and launches. The counts do not depend on the machine's speed."""

from __future__ import annotations

import sys
from functools import partial
from pathlib import Path

import pytest

import mock_cuda


def benchmark(monkeypatch):
    monkeypatch.setattr(sys, "path", [str(Path(__file__).parents[3] / "benchmarks"), *sys.path])
    import accelerator

    # Further blocks would only repeat these, and add launches to the plain loop that the step is compared with.
    monkeypatch.setitem(accelerator.MODELS, "gpt", partial(accelerator.MODELS["gpt"], blocks=2))
    return accelerator


@pytest.mark.parametrize(
    ("model", "precision"),
    [
        ("mlp", "float32"),
        ("cnn", "float32"),
        ("mlp", "bf16"),
        ("gpt", "bf16"),
    ],
)
@pytest.mark.gpu
def test_a_step_meets_its_targets(device, monkeypatch, model, precision):
    accelerator = benchmark(monkeypatch)
    figures = accelerator.measure(model, precision, device)
    assert accelerator.within_limits(figures)
    assert figures["bytes_to_host_per_step"] >= 4 * 32, "the hashes did not reach the host"


@pytest.mark.gpu
def test_the_host_seldom_waits_even_for_a_device_that_does_nothing_until_it_is_waited_for(device, monkeypatch):
    accelerator = benchmark(monkeypatch)
    monkeypatch.setattr(accelerator, "COUNTED", 96)
    mock_cuda.configure(queue_depth=mock_cuda.UNLIMITED)
    figures = accelerator.measure("mlp", "float32", device)
    assert 0 < figures["syncs_per_step"] <= 0.1
