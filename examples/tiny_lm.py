"""A language model of 140,000 parameters that memorizes a short text. The trained weights can be served directly:

cyxnode submit train examples/tiny_lm.py --output .
cyxnode models add tiny-lm --torch examples/tiny_lm.py JOB.safetensors
"""

from pathlib import Path

import torch
from torch import Tensor, nn
from torch.nn import functional

CONTEXT = 64
WIDTH = 64
HEADS = 4
VOCABULARY = 257  # bytes, and the end of a text


class Block(nn.Module):
    """A transformer block: causal self-attention and a feed-forward network."""

    def __init__(self) -> None:
        super().__init__()
        self.norm1 = nn.LayerNorm(WIDTH)
        self.norm2 = nn.LayerNorm(WIDTH)
        self.qkv = nn.Linear(WIDTH, 3 * WIDTH)
        self.out = nn.Linear(WIDTH, WIDTH)
        self.feed = nn.Sequential(nn.Linear(WIDTH, 4 * WIDTH), nn.GELU(), nn.Linear(4 * WIDTH, WIDTH))

    def forward(self, x: Tensor) -> Tensor:
        parts = self.qkv(self.norm1(x)).unflatten(-1, (3, HEADS, WIDTH // HEADS)).movedim(2, 0).transpose(2, 3)
        mixed = functional.scaled_dot_product_attention(*parts.unbind(0), is_causal=True)
        x = x + self.out(mixed.transpose(1, 2).flatten(2))
        return x + self.feed(self.norm2(x))


class TinyLM(nn.Module):
    """Returns the logits of the next token at each position."""

    def __init__(self) -> None:
        super().__init__()
        self.tokens = nn.Embedding(VOCABULARY, WIDTH)
        self.places = nn.Parameter(0.02 * torch.randn(CONTEXT, WIDTH))
        self.blocks = nn.Sequential(Block(), Block())
        self.norm = nn.LayerNorm(WIDTH)
        self.head = nn.Linear(WIDTH, VOCABULARY)

    def forward(self, tokens: Tensor) -> Tensor:
        x = self.tokens(tokens) + self.places
        return self.head(self.norm(self.blocks(x)))


def loss(model: nn.Module, batch: dict[str, Tensor]) -> dict[str, Tensor]:
    logits = model(batch["x"])
    accuracy = (logits.argmax(-1) == batch["y"]).float().mean()
    return {"loss": functional.cross_entropy(logits.flatten(0, 1), batch["y"].flatten()), "accuracy": accuracy}


torch.manual_seed(5)
model = TinyLM()
data = Path(__file__).with_name("tiny_lm.txt")  # cut into windows of 64 bytes
validation = 0  # It is to know the whole text.

epochs = 40
batch_size = 8
learning_rate = 0.003
budget = "5 CYX"
