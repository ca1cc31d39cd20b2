"""Tabular regression: predicts one-year diabetes progression of 442 patients from ten features.

cyxnode submit train examples/diabetes.py
"""

import torch
from sklearn.datasets import load_diabetes  # in the `data` extra
from torch import Tensor, nn


class Scaled(nn.Module):
    """Rescales its output to the mean and spread of the targets, so that the weights can stay small."""

    def __init__(self, targets: Tensor) -> None:
        super().__init__()
        self.layers = nn.Sequential(nn.BatchNorm1d(10), nn.Linear(10, 16), nn.Tanh(), nn.Linear(16, 1))
        self.register_buffer("mean", targets.mean())
        self.register_buffer("deviation", targets.std())

    def forward(self, x: Tensor) -> Tensor:
        return self.layers(x) * self.deviation + self.mean


torch.manual_seed(1)
data = load_diabetes()
model = Scaled(torch.tensor(data.target))
loss = "mae"
metrics = ["r2"]

epochs = 40
learning_rate = 0.005
weight_decay = 0.1
budget = "5 CYX"
