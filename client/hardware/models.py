"""Three small, fixed trainings that together use the kernels of most jobs: an MLP, a CNN and a transformer."""

from __future__ import annotations

from collections.abc import Callable

import numpy as np
import torch
from torch import Tensor, nn
from torch.nn import functional

from ...executor.capture.capture import capture
from ...executor.data.columns import Columns
from ...protocol.order import TrainOrder
from ...protocol.units import Precision
from ..jobs.order import Recipe, order_of

BATCH, STEPS, CLASSES, WIDTH, POSITIONS = 32, 4, 16, 64, 16
Blobs = dict[str, bytes | memoryview]


class SmallTransformer(nn.Module):
    """One block with causal attention, which classifies by the last position."""

    def __init__(self) -> None:
        super().__init__()
        self.embedding, self.norm = nn.Embedding(CLASSES, WIDTH), nn.LayerNorm(WIDTH)
        self.qkv, self.head = nn.Linear(WIDTH, 3 * WIDTH, bias=False), nn.Linear(WIDTH, CLASSES)
        self.feed = nn.Sequential(nn.LayerNorm(WIDTH), nn.Linear(WIDTH, 128), nn.GELU(), nn.Linear(128, WIDTH))

    def forward(self, tokens: Tensor) -> Tensor:
        x = self.embedding(tokens)
        query, key, value = self.qkv(self.norm(x)).unflatten(-1, (3, 2, -1)).permute(2, 0, 3, 1, 4).unbind()
        x = x + functional.scaled_dot_product_attention(query, key, value, is_causal=True).transpose(1, 2).flatten(2)
        logits: Tensor = self.head((x + self.feed(x))[:, -1])
        return logits


def _mlp() -> nn.Module:
    return nn.Sequential(nn.Flatten(), nn.Linear(3 * 16 * 16, 128), nn.ReLU(), nn.Dropout(0.1), nn.Linear(128, CLASSES))


def _cnn() -> nn.Module:
    first = nn.Conv2d(3, 16, 3, padding=1, bias=False), nn.BatchNorm2d(16), nn.ReLU(), nn.MaxPool2d(2)
    second = nn.Conv2d(16, 32, 3, stride=2, padding=1), nn.SiLU()
    return nn.Sequential(*first, *second, nn.Flatten(), nn.Linear(32 * 4 * 4, CLASSES))


MODELS: dict[str, Callable[[], nn.Module]] = {"mlp": _mlp, "cnn": _cnn, "transformer": SmallTransformer}


def fixed_order(name: str, precision: Precision) -> tuple[TrainOrder, Blobs]:
    """STEPS steps of one of MODELS, with the same weights and random data on every machine."""
    random, count = np.random.Generator(np.random.Philox(key=0)), BATCH * STEPS
    y = random.integers(0, CLASSES, count)
    tokens, images = random.integers(0, CLASSES, (count, POSITIONS)), random.standard_normal((count, 3, 16, 16), "f4")
    x = tokens if name == "transformer" else images
    with torch.random.fork_rng(devices=[]):
        torch.default_generator.manual_seed(0)
        batch = torch.from_numpy(x[:BATCH]), torch.from_numpy(y[:BATCH])
        captured = capture(MODELS[name](), functional.cross_entropy, batch, precision=precision)
    recipe = Recipe(weight_decay=0.01, clip=1.0)
    return order_of(captured, Columns({"x": x, "y": y}, as_tuple=True), None, recipe)
