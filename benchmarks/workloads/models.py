"""Models with synthetic data. Each function takes the number of examples."""

from __future__ import annotations

import math
from dataclasses import dataclass

import torch
from torch import Tensor, nn
from torch.nn import functional


@dataclass(frozen=True)
class Workload:
    """A model that gives logits along its last dimension, and its examples."""

    model: nn.Module
    x: Tensor
    y: Tensor
    clip: float | None = None


class Residual(nn.Module):
    """The basic block of a ResNet."""

    def __init__(self, in_channels: int, out_channels: int, stride: int) -> None:
        super().__init__()
        self.first = nn.Sequential(
            nn.Conv2d(in_channels, out_channels, 3, stride, 1, bias=False), nn.BatchNorm2d(out_channels), nn.ReLU()
        )
        self.second = nn.Sequential(
            nn.Conv2d(out_channels, out_channels, 3, 1, 1, bias=False), nn.BatchNorm2d(out_channels)
        )
        shortcut = nn.Conv2d(in_channels, out_channels, 1, stride, bias=False), nn.BatchNorm2d(out_channels)
        self.shortcut = nn.Identity() if in_channels == out_channels else nn.Sequential(*shortcut)

    def forward(self, x: Tensor) -> Tensor:
        return functional.relu(self.second(self.first(x)) + self.shortcut(x))


class Gpt(nn.Module):
    """A decoder with heads of 64 dimensions."""

    def __init__(self, width: int, blocks: int, context: int, vocabulary: int) -> None:
        super().__init__()
        self.tokens = nn.Embedding(vocabulary, width)
        self.positions = nn.Parameter(0.02 * torch.randn(context, width))
        layer = nn.TransformerEncoderLayer(
            width, width // 64, 4 * width, 0.0, "gelu", batch_first=True, norm_first=True
        )
        self.blocks = nn.TransformerEncoder(layer, blocks, enable_nested_tensor=False)
        self.head = nn.Linear(width, vocabulary)
        self.register_buffer("causal_mask", torch.full((context, context), -math.inf).triu(1), persistent=False)

    def forward(self, x: Tensor) -> Tensor:
        return self.head(self.blocks(self.tokens(x) + self.positions, mask=self.causal_mask, is_causal=True))


class Logits(nn.Module):
    """A language model of `transformers` that returns only its logits."""

    def __init__(self, model: nn.Module) -> None:
        super().__init__()
        self.model = model

    def forward(self, x: Tensor) -> Tensor:
        return self.model(input_ids=x, use_cache=False).logits


def mlp(examples: int) -> Workload:
    """Return an MLP of 85,000 weights with dropout and clipping. It has so few launches that any extra one shows."""
    layers = nn.Linear(64, 256), nn.ReLU(), nn.Dropout(0.1), nn.Linear(256, 256), nn.ReLU(), nn.Linear(256, 10)
    return Workload(nn.Sequential(*layers), torch.randn(examples, 64), torch.randint(0, 10, (examples,)), clip=1.0)


def cnn(examples: int) -> Workload:
    """Return a CNN of 5,000 weights on small images, which exposes the overhead per operation."""
    body = nn.Conv2d(3, 16, 3, padding=1), nn.BatchNorm2d(16), nn.ReLU(), nn.MaxPool2d(2), nn.Conv2d(16, 16, 3)
    head = nn.ReLU(), nn.AdaptiveAvgPool2d(4), nn.Flatten(), nn.Linear(256, 10)
    return Workload(nn.Sequential(*body, *head), torch.randn(examples, 3, 32, 32), torch.randint(0, 10, (examples,)))


def resnet18(examples: int, side: int = 64) -> Workload:
    """Return a ResNet-18, which has 11 million weights."""
    blocks = (64, 64, 1), (64, 64, 1), (64, 128, 2), (128, 128, 1), (128, 256, 2), (256, 256, 1), (256, 512, 2)
    stem = nn.Conv2d(3, 64, 7, 2, 3, bias=False), nn.BatchNorm2d(64), nn.ReLU(), nn.MaxPool2d(3, 2, 1)
    head = Residual(512, 512, 1), nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(512, 10)
    model = nn.Sequential(*stem, *(Residual(*block) for block in blocks), *head)
    return Workload(model, torch.randn(examples, 3, side, side), torch.randint(0, 10, (examples,)))


def gpt(examples: int, width: int = 320, blocks: int = 8, context: int = 128, vocabulary: int = 256) -> Workload:
    """Return a GPT, which has 10 million weights by default."""
    return Workload(Gpt(width, blocks, context, vocabulary), *_text(examples, context, vocabulary))


def lora(examples: int) -> Workload:
    """Return a LoRA of a two-layer Llama with dropout and clipping. This needs `transformers` and `peft`."""
    from peft import LoraConfig, get_peft_model
    from transformers import LlamaConfig, LlamaForCausalLM

    sizes = {"hidden_size": 128, "intermediate_size": 256, "num_attention_heads": 4, "num_key_value_heads": 2}
    llama = LlamaForCausalLM(LlamaConfig(vocab_size=256, num_hidden_layers=2, **sizes))
    model = get_peft_model(llama, LoraConfig(r=8, lora_dropout=0.05, target_modules=["q_proj", "v_proj"]))
    return Workload(Logits(model), *_text(examples, 32, 256), clip=1.0)


def _text(examples: int, context: int, vocabulary: int) -> tuple[Tensor, Tensor]:
    tokens = torch.randint(0, vocabulary, (examples, context + 1))
    return tokens[:, :-1].contiguous(), tokens[:, 1:].contiguous()
