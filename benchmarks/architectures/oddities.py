"""Models with an unusual `forward`: edge lists, mutable buffers, randomness, branches on values, and NumPy."""

from __future__ import annotations

import random
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn
from torch.nn import functional as F

from architectures.catalogue import Example, architecture, changed, loss_on_output

Batch = dict[str, Tensor]
CLASSIFICATION_LOSS = loss_on_output(lambda output, batch: F.cross_entropy(output, batch["y"]))


def _rows(width: int = 8) -> Batch:
    return {"x": torch.randn(6, width), "y": torch.randint(0, 5, (6,))}


class LinearBase(nn.Module):
    """A base class with one linear layer."""

    def __init__(self) -> None:
        super().__init__()
        self.linear = nn.Linear(8, 5)


class DenseGraph(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.first = nn.Linear(6, 8)
        self.second = nn.Linear(8, 5)

    def forward(self, x: Tensor, adjacency: Tensor) -> Tensor:
        adjacency = (adjacency + torch.eye(len(adjacency))) / (adjacency.sum(1, keepdim=True) + 1)
        return self.second(adjacency @ F.relu(self.first(adjacency @ x)))


def _dense(selecting: bool) -> Example:
    def loss(net: nn.Module, b: Batch) -> Tensor:
        output = net(b["x"], b["near"])
        if selecting:
            return F.cross_entropy(output[b["known"]], b["y"][b["known"]])
        return F.cross_entropy(output, b["y"].where(b["known"], -100))

    batch = {"x": torch.randn(8, 6), "near": torch.randint(0, 2, (8, 8)).float()}
    return DenseGraph(), loss, {**batch, "known": torch.arange(8) < 5, "y": torch.randint(0, 5, (8,))}


@architecture
def gcn_dense() -> Example:
    return _dense(True)


@changed
def gcn_dense_changed() -> Example:
    return _dense(False)


class Edges(nn.Module):
    """A graph layer that averages each node's neighbours, or weights them by attention."""

    def __init__(self, attends: bool) -> None:
        super().__init__()
        self.root = nn.Linear(6, 5)
        self.neighbour = nn.Linear(6, 5)
        self.attends = attends
        self.attention = nn.Linear(10, 1)

    def forward(self, x: Tensor, edges: Tensor) -> Tensor:
        sources, targets = edges.T
        messages = self.neighbour(x)[sources]
        if self.attends:
            weight = F.leaky_relu(self.attention(torch.cat([messages, self.root(x)[targets]], 1)))[:, 0]
            top = torch.full((len(x),), -1e9).scatter_reduce(0, targets, weight, "amax")
            weight = torch.exp(weight - top[targets].detach())
            messages = messages * (weight / torch.zeros(len(x)).index_add(0, targets, weight)[targets])[:, None]
            return self.root(x) + torch.zeros(len(x), 5).index_add(0, targets, messages)
        index = targets[:, None].expand_as(messages)
        return self.root(x) + torch.zeros(len(x), 5).scatter_reduce(0, index, messages, "mean", include_self=False)


def _edges(attends: bool) -> Example:
    batch = {"x": torch.randn(8, 6), "edges": torch.randint(0, 8, (8, 2)), "y": torch.randint(0, 5, (8,))}
    return Edges(attends), lambda net, b: F.cross_entropy(net(b["x"], b["edges"]), b["y"]), batch


@architecture
def graph_sage() -> Example:
    return _edges(False)


@architecture
def graph_attention() -> Example:
    return _edges(True)


@architecture
def recommender() -> Example:
    class Recommender(nn.Module):
        def __init__(self) -> None:
            super().__init__()
            self.bag = nn.EmbeddingBag(30, 8, mode="mean")
            self.numbers = nn.Linear(4, 8)
            self.out = nn.Linear(17, 1)

        def forward(self, things: Tensor, numbers: Tensor) -> Tensor:
            item_features = self.bag(things)
            numeric_features = self.numbers(numbers)
            return self.out(
                torch.cat([item_features, numeric_features, (item_features * numeric_features).sum(1, keepdim=True)], 1)
            )[:, 0]

    batch = {"things": torch.randint(0, 30, (6, 5)), "numbers": torch.randn(6, 4), "y": torch.rand(6)}
    return (
        Recommender(),
        lambda net, b: F.binary_cross_entropy_with_logits(net(b["things"], b["numbers"]), b["y"]),
        batch,
    )


class Branching(LinearBase):
    def forward(self, x: Tensor) -> Tensor:
        output = self.linear(x)
        return output * 2 if output.mean() > 0 else output


class Choosing(LinearBase):
    def forward(self, x: Tensor) -> Tensor:
        output = self.linear(x)
        return torch.where(output.mean() > 0, output * 2, output)


@architecture
def branch_on_value() -> Example:
    return Branching(), CLASSIFICATION_LOSS, _rows()


@changed
def branch_on_value_changed() -> Example:
    return Choosing(), CLASSIFICATION_LOSS, _rows()


class Dropping(LinearBase):
    """Skips layers at random, with either Python's or PyTorch's random numbers."""

    def __init__(self, uses_python_random: bool) -> None:
        super().__init__()
        self.layers = nn.ModuleList(nn.Linear(8, 8) for _ in range(3))
        self.uses_python_random = uses_python_random

    def forward(self, x: Tensor) -> Tensor:
        for layer in self.layers:
            if self.uses_python_random:
                x = x + layer(x).relu() if random.random() > 0.3 else x
            else:
                x = x + layer(x).relu() * (torch.rand([]) > 0.3)
        return self.linear(x)


@architecture
def layer_drop_by_python() -> Example:
    return Dropping(True), CLASSIFICATION_LOSS, _rows()


@changed
def layer_drop_by_python_changed() -> Example:
    return Dropping(False), CLASSIFICATION_LOSS, _rows()


@architecture
def layer_drop_by_torch() -> Example:
    return Dropping(False), CLASSIFICATION_LOSS, _rows()


class Sign(torch.autograd.Function):
    @staticmethod
    def forward(ctx: Any, x: Tensor) -> Tensor:
        return x.sign()

    @staticmethod
    def backward(ctx: Any, gradient: Tensor) -> Tensor:
        return gradient


class Binary(LinearBase):
    def __init__(self, uses_custom_function: bool) -> None:
        super().__init__()
        self.uses_custom_function = uses_custom_function

    def forward(self, x: Tensor) -> Tensor:
        weight = self.linear.weight
        return F.linear(
            x, Sign.apply(weight) if self.uses_custom_function else weight + (weight.sign() - weight).detach()
        )


@architecture
def straight_through_function() -> Example:
    return Binary(True), CLASSIFICATION_LOSS, _rows()


@changed
def straight_through_function_changed() -> Example:
    return Binary(False), CLASSIFICATION_LOSS, _rows()


@architecture
def straight_through_detached() -> Example:
    return Binary(False), CLASSIFICATION_LOSS, _rows()


@architecture
def writes_in_place() -> Example:
    class Writing(LinearBase):
        def __init__(self) -> None:
            super().__init__()
            self.register_buffer("mean", torch.zeros(8))
            self.register_buffer("steps", torch.zeros((), dtype=torch.long))

        def forward(self, x: Tensor) -> Tensor:
            if self.training:
                self.steps += 1
                self.mean.mul_(0.9).add_(x.mean(0), alpha=0.1)
            x = x - self.mean
            x[:, 0] = 0
            return self.linear(x.clone().relu_())

    return Writing(), CLASSIFICATION_LOSS, _rows()


@architecture
def buffer_reassigned() -> Example:
    class Average(LinearBase):
        def __init__(self) -> None:
            super().__init__()
            self.register_buffer("mean", torch.zeros(8))

        def forward(self, x: Tensor) -> Tensor:
            self.mean = 0.9 * self.mean + 0.1 * x.mean(0)
            return self.linear(x - self.mean)

    return Average(), CLASSIFICATION_LOSS, _rows()


@architecture
def vector_quantised() -> Example:
    class Codes(nn.Module):
        """A VQ-VAE that updates its codebook by moving averages."""

        def __init__(self) -> None:
            super().__init__()
            self.encode = nn.Linear(8, 4)
            self.decode = nn.Linear(4, 8)
            self.register_buffer("book", torch.randn(10, 4))
            self.register_buffer("used", torch.ones(10))

        def forward(self, x: Tensor) -> tuple[Tensor, Tensor]:
            output = self.encode(x)
            indices = torch.cdist(output, self.book).argmin(1)
            if self.training:
                with torch.no_grad():
                    assignments = F.one_hot(indices, 10).float()
                    self.used.mul_(0.99).add_(assignments.sum(0), alpha=0.01)
                    self.book.lerp_(assignments.T @ output / self.used[:, None], 0.01)
            code = self.book[indices]
            return self.decode(output + (code - output).detach()), F.mse_loss(output, code.detach())

    def loss(net: nn.Module, batch: Batch) -> Tensor:
        reconstruction, commitment_loss = net(batch["x"])
        return F.mse_loss(reconstruction, batch["x"]) + 0.25 * commitment_loss

    return Codes(), loss, {"x": torch.randn(6, 8)}


@architecture
def neural_ode() -> Example:
    class Flow(nn.Module):
        def __init__(self) -> None:
            super().__init__()
            self.slope = nn.Sequential(nn.Linear(2, 16), nn.Tanh(), nn.Linear(16, 2))

        def forward(self, x: Tensor) -> Tensor:
            for _ in range(10):
                k1 = self.slope(x)
                k2 = self.slope(x + 0.05 * k1)
                k3 = self.slope(x + 0.05 * k2)
                x = x + 0.1 / 6 * (k1 + 2 * k2 + 2 * k3 + self.slope(x + 0.1 * k3))
            return x

    return Flow(), F.mse_loss, (torch.randn(6, 2), torch.randn(6, 2))


class Scaling(LinearBase):
    """Scales its output by a value that comes from `item()`, NumPy or PyTorch, depending on `source`."""

    def __init__(self, source: str) -> None:
        super().__init__()
        self.source = source

    def forward(self, x: Tensor) -> Tensor:
        output = self.linear(x)
        if self.source == "item":
            return output / output.detach().abs().max().item()
        if self.source == "constant":
            return output * torch.from_numpy(np.linspace(0, 1, 5, dtype=np.float32))
        if self.source == "numpy":
            return output * torch.from_numpy(np.tanh(output.detach().numpy()))
        return output * torch.tanh(output.detach())


@architecture
def item_in_forward() -> Example:
    return Scaling("item"), CLASSIFICATION_LOSS, _rows()


@architecture
def numpy_constant() -> Example:
    return Scaling("constant"), CLASSIFICATION_LOSS, _rows()


@architecture
def numpy_on_tensor() -> Example:
    return Scaling("numpy"), CLASSIFICATION_LOSS, _rows()


@changed
def numpy_on_tensor_changed() -> Example:
    return Scaling("torch"), CLASSIFICATION_LOSS, _rows()


@architecture
def gumbel_einsum() -> Example:
    class Soft(LinearBase):
        def __init__(self) -> None:
            super().__init__()
            self.shapes = nn.Parameter(torch.randn(5, 8, 4) / 4)

        def forward(self, x: Tensor) -> Tensor:
            curves = torch.exp(-((x[..., None] - torch.linspace(-1, 1, 4)) ** 2))
            picked = F.gumbel_softmax(self.linear(x), tau=0.7, hard=True)
            return torch.einsum("bik,oik->bo", curves, self.shapes) + picked

    return Soft(), CLASSIFICATION_LOSS, _rows()


class Autocast(LinearBase):
    def forward(self, x: Tensor) -> Tensor:
        with torch.autocast("cpu", torch.bfloat16):
            return self.linear(x).float()


@architecture
def autocast() -> Example:
    return Autocast(), CLASSIFICATION_LOSS, _rows()
