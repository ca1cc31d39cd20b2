"""Training, checkpoints, validation and replay order all their work across streams, and no wait could go unnoticed."""

from __future__ import annotations

import sys

import pytest
import torch

import mock_cuda
from cyxnode.executor.device.transfers import Transfers
from cyxnode.executor.kernels import registry
from cyxnode.executor.steps.checkpoints import Checkpoints
from cyxnode.protocol.tree import STATE
from support.training.training_orders import finished, result_of, small_order

pytestmark = pytest.mark.gpu


def races_of_a_job(device, monkeypatch):
    monkeypatch.setattr(Checkpoints, "due", lambda _, step: step % 3 == 0)
    trainer, _, outcome = finished(small_order(epochs=2, accumulation=2, clip=1.0), device=device)
    for step in range(outcome.units + 1):
        result_of(trainer.show(step, STATE))
    torch.cuda.synchronize()
    return mock_cuda.take_races()


def remove(monkeypatch, owner, method, caller):
    """Make a method do nothing where the function `caller` calls it."""
    real = getattr(owner, method)
    monkeypatch.setattr(owner, method, lambda *args: None if sys._getframe(1).f_code.co_name == caller else real(*args))


@pytest.mark.parametrize("kernels", [True, False])
def test_a_job_has_no_race(device, monkeypatch, kernels):
    if not kernels:
        monkeypatch.setitem(registry._LOADED, device, "the self-test failed")
    assert races_of_a_job(device, monkeypatch) == []


@pytest.mark.parametrize(
    ("owner", "method", "caller", "race"),
    [
        (torch.cuda.Stream, "wait_stream", "upload", "reads what upload may still write"),
        (torch.Tensor, "record_stream", "upload", "upload writes what"),
        (torch.cuda.Stream, "wait_stream", "download_beside", "download reads what"),
        (torch.cuda.Stream, "wait_event", "order_after", "writes what download may still read"),
    ],
)
def test_a_removed_wait_is_found(device, monkeypatch, owner, method, caller, race):
    remove(monkeypatch, owner, method, caller)
    assert any(race in found for found in races_of_a_job(device, monkeypatch))


@pytest.mark.parametrize("recorded", [True, False])
def test_the_memory_of_a_download_is_not_reused_while_it_is_read(device, monkeypatch, recorded):
    """A job keeps its state for longer than that, so it would not show this race."""
    if not recorded:
        remove(monkeypatch, torch.Tensor, "record_stream", "download_beside")
    download = Transfers(device).download_beside([torch.ones(2**19, device=device)])
    torch.zeros(2**19, device=device)
    download.result()
    assert any("writes what download may still read" in race for race in mock_cuda.take_races()) != recorded
