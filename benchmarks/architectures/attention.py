"""Transformers built from PyTorch's own layers, mixtures of experts, and a diffusion model."""

from __future__ import annotations

import math

import torch
from torch import Tensor, nn
from torch.nn import functional as F
from torch.utils.checkpoint import checkpoint

from architectures.catalogue import Example, architecture, changed


@architecture
def nn_transformer() -> Example:
    class Translator(nn.Module):
        def __init__(self) -> None:
            super().__init__()
            self.embed = nn.Embedding(20, 16)
            self.out = nn.Linear(16, 20)
            self.net = nn.Transformer(16, 2, 1, 1, 32, batch_first=True)

        def forward(self, x: Tensor, y: Tensor) -> Tensor:
            mask = self.net.generate_square_subsequent_mask(y.shape[1])
            return self.out(self.net(self.embed(x), self.embed(y), tgt_mask=mask)).transpose(1, 2)

    batch = {"x": torch.randint(0, 20, (3, 6)), "y": torch.randint(0, 20, (3, 7))}
    return Translator(), lambda net, b: F.cross_entropy(net(b["x"], b["y"][:, :-1]), b["y"][:, 1:]), batch


@architecture
def nn_transformer_encoder() -> Example:
    class Encoder(nn.Module):
        def __init__(self) -> None:
            super().__init__()
            layer = nn.TransformerEncoderLayer(16, 4, 32, activation="gelu", batch_first=True, norm_first=True)
            self.embed = nn.Embedding(20, 16, padding_idx=0)
            self.out = nn.Linear(16, 5)
            self.net = nn.TransformerEncoder(layer, 2, enable_nested_tensor=False)

        def forward(self, x: Tensor) -> Tensor:
            return self.out(self.net(self.embed(x), src_key_padding_mask=x == 0).mean(1))

    x = torch.randint(1, 20, (4, 8))
    x[1, 5:] = 0
    return Encoder(), F.cross_entropy, (x, torch.randint(0, 5, (4,)))


class Block(nn.Module):
    """A pre-norm transformer block in the style of nanoGPT."""

    def __init__(self, width: int, heads: int) -> None:
        super().__init__()
        self.norm1 = nn.LayerNorm(width)
        self.norm2 = nn.LayerNorm(width)
        self.heads = heads
        self.qkv = nn.Linear(width, 3 * width)
        self.join = nn.Linear(width, width)
        self.inner = nn.Sequential(nn.Linear(width, 4 * width), nn.GELU(), nn.Linear(4 * width, width), nn.Dropout(0.1))

    def forward(self, x: Tensor) -> Tensor:
        rows, length, width = x.shape
        parts = self.qkv(self.norm1(x)).view(rows, length, 3, self.heads, -1).permute(2, 0, 3, 1, 4)
        dropout = 0.1 if self.training else 0.0
        attention = F.scaled_dot_product_attention(*parts.unbind(0), dropout_p=dropout, is_causal=True)
        x = x + self.join(attention.transpose(1, 2).reshape(rows, length, width))
        return x + self.inner(self.norm2(x))


class NanoGPT(nn.Module):
    def __init__(self, checkpointed: bool = False) -> None:
        super().__init__()
        self.words = nn.Embedding(50, 32)
        self.positions = nn.Embedding(16, 32)
        self.checkpointed = checkpointed
        self.blocks = nn.ModuleList(Block(32, 4) for _ in range(2))
        self.norm = nn.LayerNorm(32)
        self.head = nn.Linear(32, 50, bias=False)
        self.head.weight = self.words.weight

    def forward(self, x: Tensor) -> Tensor:
        x = self.words(x) + self.positions(torch.arange(x.shape[1], device=x.device))
        for block in self.blocks:
            x = checkpoint(block, x, use_reentrant=False) if self.checkpointed else block(x)
        return self.head(self.norm(x)).transpose(1, 2)


def _text() -> tuple[Tensor, Tensor]:
    return torch.randint(0, 50, (3, 12)), torch.randint(0, 50, (3, 12))


@architecture
def nanogpt() -> Example:
    return NanoGPT(), F.cross_entropy, _text()


@architecture
def checkpointed() -> Example:
    return NanoGPT(checkpointed=True), F.cross_entropy, _text()


class Experts(nn.Module):
    """Routes each row to the expert that a gate chooses, either by selecting rows or by masking them."""

    def __init__(self, selecting: bool) -> None:
        super().__init__()
        self.gate = nn.Linear(8, 3)
        self.selecting = selecting
        self.experts = nn.ModuleList(nn.Sequential(nn.Linear(8, 16), nn.ReLU(), nn.Linear(16, 5)) for _ in range(3))

    def forward(self, x: Tensor) -> Tensor:
        share, expert_index = self.gate(x).softmax(-1).max(-1)
        if not self.selecting:
            outputs = [expert(x) * (expert_index == index)[:, None] for index, expert in enumerate(self.experts)]
            return torch.stack(outputs).sum(0) * share[:, None]
        result = torch.zeros(len(x), 5)
        for index, expert in enumerate(self.experts):
            rows = (expert_index == index).nonzero()[:, 0]
            result = result.index_add(0, rows, expert(x[rows]))
        return result * share[:, None]


@architecture
def mixture_masked() -> Example:
    return Experts(False), F.cross_entropy, (torch.randn(8, 8), torch.randint(0, 5, (8,)))


@architecture
def mixture_selecting() -> Example:
    return Experts(True), F.cross_entropy, (torch.randn(8, 8), torch.randint(0, 5, (8,)))


@changed
def mixture_selecting_changed() -> Example:
    return mixture_masked()


@architecture
def diffusion() -> Example:
    class Denoiser(nn.Module):
        """DDPM: predicts the noise that was added at a random time."""

        def __init__(self) -> None:
            super().__init__()
            self.time = nn.Sequential(nn.Linear(8, 16), nn.SiLU(), nn.Linear(16, 16))
            self.stem = nn.Conv2d(1, 16, 3, padding=1)
            self.norm = nn.GroupNorm(4, 16)
            self.out = nn.Conv2d(16, 1, 3, padding=1)
            self.register_buffer("alpha_bar", torch.cumprod(1 - torch.linspace(1e-4, 0.02, 50), 0))

        def forward(self, x: Tensor) -> Tensor:
            timestep = torch.randint(0, 50, (len(x),))
            noise = torch.randn_like(x)
            alpha_bar = self.alpha_bar[timestep].view(-1, 1, 1, 1)
            noisy = alpha_bar.sqrt() * x + (1 - alpha_bar).sqrt() * noise
            waves = timestep[:, None] * torch.exp(-math.log(1000) * torch.arange(4) / 4)
            time = self.time(torch.cat([waves.sin(), waves.cos()], -1))
            outputs = self.out(F.silu(self.norm(self.stem(noisy) + time[:, :, None, None])))
            return F.mse_loss(outputs, noise)

    return Denoiser(), lambda net, batch: net(batch["x"]), {"x": torch.randn(4, 1, 8, 8)}
