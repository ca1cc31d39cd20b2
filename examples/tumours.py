"""Tabular classification with early stopping: predicts whether a tumour is benign from 30 cell measurements.

cyxnode submit train examples/tumours.py
"""

import torch
from sklearn.datasets import load_breast_cancer  # in the `data` extra
from torch import nn

torch.manual_seed(1)
model = nn.Sequential(
    nn.BatchNorm1d(30),  # The features have very different scales.
    nn.Linear(30, 32),
    nn.ReLU(),
    nn.Dropout(0.3),
    nn.Linear(32, 2),
)
data = load_breast_cancer()
metrics = ["accuracy", "f1", "auc"]

epochs = 60
patience = 8
batch_size = 16
learning_rate = 0.002
budget = "5 CYX"
