"""A DataLoader on a real local network, with more data than a juror fetches whole."""

from __future__ import annotations

from pathlib import Path

import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader, WeightedRandomSampler

import cyxnode
from cyxnode.protocol.evidence.receipt import verify_receipt
from cyxnode.protocol.limits.data import WHOLE_MAX_BYTES
from support.processes.commands import environment
from support.training.data_jobs import RATE, plain_loop

pytestmark = [pytest.mark.slow, pytest.mark.long]
ROWS = 203
FEATURES = 4_096
EPOCHS = 3


class MeanOverTime(nn.Linear):
    def forward(self, x):
        return super().forward(x.mean(1))


def collate(examples):
    x = nn.utils.rnn.pad_sequence([x for x, _ in examples], batch_first=True)
    return (x + torch.randn_like(x)) / 50, torch.tensor([y for _, y in examples])


def test_a_sampled_padded_and_augmented_loader_is_verified_and_gives_the_loops_weights(
    tmp_path: Path, monkeypatch
) -> None:
    for name, value in environment(tmp_path).items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    torch.manual_seed(0)
    examples = [(torch.randn(1 + at % 3, FEATURES), at % 2) for at in range(ROWS)]
    assert EPOCHS * ROWS * 3 * FEATURES * 4 > WHOLE_MAX_BYTES
    loader = DataLoader(examples, 4, sampler=WeightedRandomSampler(torch.rand(ROWS), ROWS), collate_fn=collate)
    model = MeanOverTime(FEATURES, 2)
    with cyxnode.local_network(2):
        torch.manual_seed(1)
        run = cyxnode.train(model, loader, epochs=EPOCHS, optimizer="sgd", learning_rate=RATE, validation=0)
    assert run.status == "settled" and verify_receipt(run.receipt)
    signed = run.receipt["metrics"]
    assert signed["compute_time_ms"] > 0
    assert signed["final_metrics_micro"]["loss"] / 1e6 == run.final_metrics["final_loss"]
    torch.manual_seed(1)
    torch.testing.assert_close(run.state_dict(), dict(plain_loop(model, loader, EPOCHS)))
