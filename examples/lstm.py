"""Time series forecasting: an LSTM predicts the next 3 hours of a noisy tide from the previous 48.

cyxnode submit train examples/lstm.py
"""

import torch
from torch import Tensor, nn

INPUT_HOURS = 48
FORECAST_HOURS = 3


class Forecast(nn.Module):
    """Predicts the next hours from the LSTM's last output."""

    def __init__(self) -> None:
        super().__init__()
        self.lstm = nn.LSTM(1, 32, batch_first=True)
        self.last = nn.Linear(32, FORECAST_HOURS)

    def forward(self, hours: Tensor) -> Tensor:
        return self.last(self.lstm(hours[..., None])[0][:, -1])


torch.manual_seed(1)
hours = torch.arange(2000.0)
tide = torch.sin(hours * 6.283 / 12.42) + 0.5 * torch.sin(hours * 6.283 / 24) + 0.05 * torch.randn(2000)
windows = tide.unfold(0, INPUT_HOURS + FORECAST_HOURS, 1)

model = Forecast()
data = windows[:, :INPUT_HOURS], windows[:, INPUT_HOURS:]
metrics = ["mae", "r2"]

epochs = 8
learning_rate = 0.01
schedule = "cosine"
clip = 1.0
budget = "5 CYX"
