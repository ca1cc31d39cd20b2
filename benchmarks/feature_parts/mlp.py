"""The job file of an MLP for rows of 64 numbers and ten classes."""

from torch import nn

model = nn.Sequential(nn.Linear(64, 512), nn.ReLU(), nn.Linear(512, 512), nn.ReLU(), nn.Linear(512, 10))
data = "rows.npz"
batch_size = 256
