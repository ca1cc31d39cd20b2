"""Small models of ten families, with synthetic tasks that they learn within some hundred steps.

Each has switches for the cheats that leave work out: a weight for each example and each position in the loss, and a
gate on one residual block. They are frozen tensors, so a cheater's graph and dropout masks are the honest ones, and
BatchNorm still sees the whole batch. A real cheater would be further from the truth.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass

import torch
from torch import Tensor, nn
from torch.nn import functional

Batch = Mapping[str, Tensor]
CLASSES = 10
TOKENS = 64
LENGTH = 32
SIDE = 12
EXAMPLES = 1_024


class Stack(nn.Module):
    """A model of a stem, residual blocks and a head. The classes are the last dimension of its logits."""

    def __init__(self, stem: nn.Module, blocks: list[nn.Module], head: nn.Module) -> None:
        super().__init__()
        self.stem = stem
        self.blocks = nn.ModuleList(blocks)
        self.head = head
        self.register_buffer("gate", torch.ones(()))

    def forward(self, x: Tensor) -> Tensor:
        x = self.stem(x)
        for number, block in enumerate(self.blocks):
            x = x + (self.gate * block(x) if number == len(self.blocks) // 2 else block(x))
        return self.head(x)


class Apply(nn.Module):
    def __init__(self, function: Callable[[Tensor], Tensor]) -> None:
        super().__init__()
        self.function = function

    def forward(self, x: Tensor) -> Tensor:
        return self.function(x)


class Attention(nn.Module):
    def __init__(self, width: int, *, causal: bool, dropout: float = 0.0) -> None:
        super().__init__()
        self.norm = nn.LayerNorm(width)
        self.qkv = nn.Linear(width, 3 * width)
        self.out = nn.Linear(width, width)
        self.causal = causal
        self.dropout = dropout

    def forward(self, x: Tensor) -> Tensor:
        q, k, v = self.qkv(self.norm(x)).unflatten(-1, (3, 4, -1)).permute(2, 0, 3, 1, 4)
        dropout = self.dropout if self.training else 0.0
        attended = functional.scaled_dot_product_attention(q, k, v, dropout_p=dropout, is_causal=self.causal)
        return self.out(attended.transpose(1, 2).flatten(2))


class Positions(nn.Module):
    def __init__(self, length: int, width: int) -> None:
        super().__init__()
        self.table = nn.Parameter(0.02 * torch.randn(length, width))

    def forward(self, x: Tensor) -> Tensor:
        return x + self.table


class Experts(nn.Module):
    """Routes each token to one of four experts. Rounding can change the choice."""

    def __init__(self, width: int) -> None:
        super().__init__()
        self.router = nn.Linear(width, 4)
        self.experts = nn.ModuleList(_feed_forward(width, 1) for _ in range(4))

    def forward(self, x: Tensor) -> Tensor:
        scores = self.router(x).softmax(-1)
        routing_weights = scores * functional.one_hot(scores.argmax(-1), 4)
        return (torch.stack([expert(x) for expert in self.experts], -1) * routing_weights.unsqueeze(-2)).sum(-1)


class Recurrent(nn.Module):
    def __init__(self, width: int) -> None:
        super().__init__()
        self.cell = nn.LSTMCell(width, width)

    def forward(self, x: Tensor) -> Tensor:
        state = None
        outputs = []
        for step_input in x.unbind(1):
            state = self.cell(step_input, state)
            outputs.append(state[0])
        return torch.stack(outputs, 1)


class Gated(nn.Module):
    """Wraps a model of `transformers`, with a gate that can switch off the output of one layer."""

    def __init__(self, model: nn.Module, layer: nn.Module) -> None:
        super().__init__()
        self.model = model
        self.register_buffer("gate", torch.ones(()))
        layer.register_forward_hook(lambda _, inputs, output: self.gate * output)

    def forward(self, x: Tensor) -> Tensor:
        return self.model(input_ids=x, use_cache=False).logits


def _feed_forward(width: int, factor: int = 4) -> nn.Module:
    inner = factor * width
    return nn.Sequential(nn.LayerNorm(width), nn.Linear(width, inner), nn.GELU(), nn.Linear(inner, width))


def mlp(width: int) -> nn.Module:
    def block() -> nn.Module:
        return nn.Sequential(nn.Linear(2 * width, 2 * width), nn.ReLU(), nn.Dropout(0.1))

    stem = nn.Sequential(nn.Flatten(), nn.Linear(3 * SIDE * SIDE, 2 * width), nn.ReLU())
    return Stack(stem, [block(), block()], nn.Linear(2 * width, CLASSES))


def resnet(width: int) -> nn.Module:
    def layer(inputs: int = width // 2) -> list[nn.Module]:
        return [nn.Conv2d(inputs, width // 2, 3, padding=1, bias=False), nn.BatchNorm2d(width // 2), nn.ReLU()]

    head = nn.Sequential(nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(width // 2, CLASSES))
    return Stack(nn.Sequential(*layer(3), nn.MaxPool2d(2)), [nn.Sequential(*layer(), *layer()) for _ in range(3)], head)


def vit(width: int) -> nn.Module:
    patches = nn.Conv2d(3, width, 3, 3), Apply(lambda x: x.flatten(2).transpose(1, 2))
    blocks = [block for _ in range(2) for block in (Attention(width, causal=False), _feed_forward(width))]
    head = nn.Sequential(nn.LayerNorm(width), Apply(lambda x: x.mean(1)), nn.Linear(width, CLASSES))
    return Stack(nn.Sequential(*patches, Positions((SIDE // 3) ** 2, width)), blocks, head)


def _decoder(width: int, blocks: list[nn.Module]) -> nn.Module:
    embedding = nn.Embedding(TOKENS, width)
    head = nn.Linear(width, TOKENS, bias=False)
    nn.init.normal_(embedding.weight, std=0.05)
    head.weight = embedding.weight
    return Stack(nn.Sequential(embedding, Positions(LENGTH, width)), blocks, nn.Sequential(nn.LayerNorm(width), head))


def gpt(width: int) -> nn.Module:
    return _decoder(width, [block for _ in range(2) for block in (Attention(width, causal=True), _feed_forward(width))])


def mixture_of_experts(width: int) -> nn.Module:
    return _decoder(width, [Attention(width, causal=True, dropout=0.1), Experts(width), _feed_forward(width)])


def lstm(width: int) -> nn.Module:
    return Stack(nn.Embedding(TOKENS, width), [Recurrent(width), _feed_forward(width)], nn.Linear(width, TOKENS))


def llama_lora(width: int) -> nn.Module:
    """Return a Llama with frozen bf16 weights and float32 adapters."""
    from peft import LoraConfig, get_peft_model
    from transformers import LlamaConfig, LlamaForCausalLM

    sizes = {"hidden_size": width, "intermediate_size": 2 * width, "num_hidden_layers": 2, "vocab_size": TOKENS}
    base = LlamaForCausalLM(LlamaConfig(**sizes, num_attention_heads=4, num_key_value_heads=2, initializer_range=0.1))
    gated = base.model.layers[1].self_attn.o_proj
    adapter = LoraConfig(r=8, lora_alpha=16, target_modules=["q_proj", "v_proj", "up_proj", "down_proj"])
    return Gated(get_peft_model(base.to(torch.bfloat16), adapter), gated)


def unet(width: int) -> nn.Module:
    def layer(inputs: int, outputs: int, stride: int = 1) -> list[nn.Module]:
        return [nn.Conv2d(inputs, outputs, 3, stride, 1), nn.GroupNorm(2, outputs), nn.SiLU()]

    thin = width // 4
    lower = nn.Sequential(*layer(thin, 2 * thin, 2), *layer(2 * thin, thin), nn.Upsample(scale_factor=2))
    head = nn.Sequential(nn.Conv2d(thin, CLASSES, 1), Apply(lambda x: x.flatten(2).transpose(1, 2)))
    return Stack(nn.Sequential(*layer(3, thin)), [nn.Sequential(*layer(thin, thin)), lower], head)


def text_cnn(width: int) -> nn.Module:
    """Return a text classifier whose max pooling passes the gradient to only a few positions."""
    stem = nn.Sequential(nn.Embedding(TOKENS, width), Apply(lambda x: x.transpose(1, 2)))
    blocks: list[nn.Module] = [nn.Sequential(nn.Conv1d(width, width, 3, padding=1), nn.ReLU()) for _ in range(2)]
    return Stack(stem, blocks, nn.Sequential(nn.MaxPool1d(LENGTH), nn.Flatten(), nn.Linear(width, CLASSES)))


def mixer(width: int) -> nn.Module:
    """Return a network of depthwise convolutions with BatchNorm, as in ConvMixer."""

    def block(size: int, groups: int) -> nn.Module:
        convolution = nn.Conv2d(width, width, size, padding=size // 2, groups=groups)
        return nn.Sequential(convolution, nn.GELU(), nn.BatchNorm2d(width))

    head = nn.Sequential(nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(width, CLASSES))
    return Stack(nn.Conv2d(3, width, 3, 3), [block(3, width), block(1, 1), block(3, width), block(1, 1)], head)


def _uniform(*shape: int) -> Tensor:
    return torch.rand(shape) * 2 - 1


def images() -> dict[str, Tensor]:
    """Return a classification dataset of noisy images with one pattern per class."""
    y = torch.randint(CLASSES, (EXAMPLES,))
    patterns = functional.interpolate(_uniform(CLASSES, 3, SIDE // 3, SIDE // 3), scale_factor=3)
    return {"x": patterns[y] + 3 * _uniform(EXAMPLES, 3, SIDE, SIDE), "y": y}


def regions() -> dict[str, Tensor]:
    """Return a segmentation dataset with a class for each pixel."""
    y = torch.randint(CLASSES, (EXAMPLES, 3, 3)).repeat_interleave(SIDE // 3, 1).repeat_interleave(SIDE // 3, 2)
    colours = _uniform(CLASSES, 3)[y].permute(0, 3, 1, 2)
    return {"x": (colours + 0.5 * _uniform(EXAMPLES, 3, SIDE, SIDE)).contiguous(), "y": y.flatten(1)}


def sentences() -> dict[str, Tensor]:
    """Return a next-token dataset that is sampled from a Markov chain."""
    transitions = (6 * _uniform(TOKENS, TOKENS) ** 5).softmax(-1)
    tokens = [torch.randint(TOKENS, (EXAMPLES,))]
    for _ in range(LENGTH):
        tokens.append(torch.multinomial(transitions[tokens[-1]], 1)[:, 0])
    text = torch.stack(tokens, 1)
    return {"x": text[:, :-1].contiguous(), "y": text[:, 1:].contiguous()}


def topics() -> dict[str, Tensor]:
    """Return a text classification dataset in which each class prefers different tokens."""
    y = torch.randint(CLASSES, (EXAMPLES,))
    return {"x": torch.multinomial((2 * _uniform(CLASSES, TOKENS)).softmax(-1)[y], LENGTH, True), "y": y}


@dataclass(frozen=True, slots=True)
class Family:
    make: Callable[[int], nn.Module]
    """Builds the model with a given width."""
    data: Callable[[], dict[str, Tensor]]
    batch_size: int


FAMILIES = {
    "MLP": Family(mlp, images, 32),
    "ResNet": Family(resnet, images, 16),
    "ViT": Family(vit, images, 16),
    "GPT": Family(gpt, sentences, 8),
    "Llama LoRA": Family(llama_lora, sentences, 4),
    "LSTM": Family(lstm, sentences, 8),
    "U-Net": Family(unet, regions, 8),
    "mixture of experts": Family(mixture_of_experts, sentences, 8),
    "text CNN": Family(text_cnn, topics, 16),
    "ConvMixer": Family(mixer, images, 16),
}


def add_loss_weights(module: nn.Module, batch: Batch) -> None:
    """Give each label a loss weight of one. A cheat sets some of these weights to zero to leave work out."""
    module.register_buffer("counted", torch.ones(batch["y"].shape))


def weighted_loss(module: nn.Module, batch: Batch) -> Tensor:
    losses = functional.cross_entropy(module(batch["x"]).flatten(0, -2), batch["y"].flatten(), reduction="none")
    return (losses * module.counted.flatten()).sum() / module.counted.sum()
