"""A small ResNet that classifies noisy images of circles, squares and triangles of any colour and position.

cyxnode submit train examples/shapes.py
"""

import numpy as np
import torch
from torch import Tensor, nn

SHAPES = ("circle", "square", "triangle")
SIDE = 24


def draw_shape(shape: int, random: np.random.Generator) -> np.ndarray:
    """Return a noisy image of a shape, as bytes with the channels first."""
    radius = random.uniform(4, 8)
    centre = random.uniform(radius, SIDE - radius, 2)
    y, x = np.mgrid[:SIDE, :SIDE] - centre[:, None, None]
    triangle = (y < radius / 2) & (2 * np.abs(x) < y + radius)
    inside = (x**2 + y**2 < radius**2, np.maximum(abs(x), abs(y)) < 0.8 * radius, triangle)[shape]
    foreground = random.uniform(130, 230, (3, 1, 1))
    background = random.uniform(20, 100, (3, 1, 1))
    return (
        (np.where(inside, foreground, background) + random.normal(0, 8, (3, SIDE, SIDE))).clip(0, 255).astype(np.uint8)
    )


class Residual(nn.Module):
    """Two convolutions with a skip connection. A block that adds channels halves the resolution."""

    def __init__(self, inputs: int, outputs: int) -> None:
        super().__init__()
        stride = 1 if inputs == outputs else 2
        self.first = nn.Sequential(nn.Conv2d(inputs, outputs, 3, stride, 1, bias=False), nn.BatchNorm2d(outputs))
        self.second = nn.Sequential(nn.Conv2d(outputs, outputs, 3, 1, 1, bias=False), nn.BatchNorm2d(outputs))
        self.past = nn.Identity() if stride == 1 else nn.Conv2d(inputs, outputs, 1, stride, bias=False)

    def forward(self, x: Tensor) -> Tensor:
        return (self.second(self.first(x).relu()) + self.past(x)).relu()


torch.manual_seed(1)
model = nn.Sequential(
    nn.Conv2d(3, 16, 3, padding=1),
    Residual(16, 16),
    Residual(16, 32),
    Residual(32, 64),
    nn.AdaptiveAvgPool2d(1),
    nn.Flatten(),
    nn.Linear(64, len(SHAPES)),
)
random = np.random.default_rng(1)
labels = np.arange(1500) % len(SHAPES)
data = np.stack([draw_shape(label, random) for label in labels]), labels

epochs = 6
learning_rate = 0.003
schedule = "cosine"
budget = "5 CYX"
