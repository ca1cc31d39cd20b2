"""What people do inside of `forward`: graphs as lists of edges, state, chance, branches, numpy."""

from __future__ import annotations

import random
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn
from torch.nn import functional as F

from architectures.catalogue import Example, architecture, changed, of_output

Batch = dict[str, Tensor]
CLASSES = of_output(lambda found, batch: F.cross_entropy(found, batch["y"]))


def _rows(width: int = 8) -> Batch:
    return {"x": torch.randn(6, width), "y": torch.randint(0, 5, (6,))}


class Line(nn.Module):
    """A layer to do something odd with."""

    def __init__(self) -> None:
        super().__init__()
        self.line = nn.Linear(8, 5)


class DenseGraph(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.first = nn.Linear(6, 8)
        self.second = nn.Linear(8, 5)

    def forward(self, x: Tensor, near: Tensor) -> Tensor:
        near = (near + torch.eye(len(near))) / (near.sum(1, keepdim=True) + 1)
        return self.second(near @ F.relu(self.first(near @ x)))


def _dense(selecting: bool) -> Example:
    def loss(net: nn.Module, b: Batch) -> Tensor:
        found = net(b["x"], b["near"])
        if selecting:
            return F.cross_entropy(found[b["known"]], b["y"][b["known"]])
        return F.cross_entropy(found, b["y"].where(b["known"], -100))

    batch = {"x": torch.randn(8, 6), "near": torch.randint(0, 2, (8, 8)).float()}
    return DenseGraph(), loss, {**batch, "known": torch.arange(8) < 5, "y": torch.randint(0, 5, (8,))}


@architecture
def gcn_dense() -> Example:
    return _dense(True)


@changed
def gcn_dense_changed() -> Example:
    return _dense(False)


class Edges(nn.Module):
    """Neighbours are summed, or weighed by attention."""

    def __init__(self, attends: bool) -> None:
        super().__init__()
        self.own = nn.Linear(6, 5)
        self.other = nn.Linear(6, 5)
        self.attends = attends
        self.weigh = nn.Linear(10, 1)

    def forward(self, x: Tensor, edges: Tensor) -> Tensor:
        begin, end = edges.T
        sent = self.other(x)[begin]
        if self.attends:
            weight = F.leaky_relu(self.weigh(torch.cat([sent, self.own(x)[end]], 1)))[:, 0]
            top = torch.full((len(x),), -1e9).scatter_reduce(0, end, weight, "amax")
            weight = torch.exp(weight - top[end].detach())
            sent = sent * (weight / torch.zeros(len(x)).index_add(0, end, weight)[end])[:, None]
            return self.own(x) + torch.zeros(len(x), 5).index_add(0, end, sent)
        where = end[:, None].expand_as(sent)
        return self.own(x) + torch.zeros(len(x), 5).scatter_reduce(0, where, sent, "mean", include_self=False)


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
    class Taste(nn.Module):
        def __init__(self) -> None:
            super().__init__()
            self.bag = nn.EmbeddingBag(30, 8, mode="mean")
            self.numbers = nn.Linear(4, 8)
            self.out = nn.Linear(17, 1)

        def forward(self, things: Tensor, numbers: Tensor) -> Tensor:
            one = self.bag(things)
            other = self.numbers(numbers)
            return self.out(torch.cat([one, other, (one * other).sum(1, keepdim=True)], 1))[:, 0]

    batch = {"things": torch.randint(0, 30, (6, 5)), "numbers": torch.randn(6, 4), "y": torch.rand(6)}
    return Taste(), lambda net, b: F.binary_cross_entropy_with_logits(net(b["things"], b["numbers"]), b["y"]), batch


class Branching(Line):
    def forward(self, x: Tensor) -> Tensor:
        found = self.line(x)
        return found * 2 if found.mean() > 0 else found


class Choosing(Line):
    def forward(self, x: Tensor) -> Tensor:
        found = self.line(x)
        return torch.where(found.mean() > 0, found * 2, found)


@architecture
def branch_on_value() -> Example:
    return Branching(), CLASSES, _rows()


@changed
def branch_on_value_changed() -> Example:
    return Choosing(), CLASSES, _rows()


class Dropping(Line):
    """A layer that is left out at times."""

    def __init__(self, own: bool) -> None:
        super().__init__()
        self.layers = nn.ModuleList(nn.Linear(8, 8) for _ in range(3))
        self.own = own

    def forward(self, x: Tensor) -> Tensor:
        for layer in self.layers:
            if self.own:
                x = x + layer(x).relu() if random.random() > 0.3 else x
            else:
                x = x + layer(x).relu() * (torch.rand([]) > 0.3)
        return self.line(x)


@architecture
def layer_drop_by_python() -> Example:
    return Dropping(True), CLASSES, _rows()


@changed
def layer_drop_by_python_changed() -> Example:
    return Dropping(False), CLASSES, _rows()


@architecture
def layer_drop_by_torch() -> Example:
    return Dropping(False), CLASSES, _rows()


class Sign(torch.autograd.Function):
    @staticmethod
    def forward(ctx: Any, x: Tensor) -> Tensor:
        return x.sign()

    @staticmethod
    def backward(ctx: Any, gradient: Tensor) -> Tensor:
        return gradient


class Binary(Line):
    def __init__(self, own: bool) -> None:
        super().__init__()
        self.own = own

    def forward(self, x: Tensor) -> Tensor:
        weight = self.line.weight
        return F.linear(x, Sign.apply(weight) if self.own else weight + (weight.sign() - weight).detach())


@architecture
def straight_through_function() -> Example:
    return Binary(True), CLASSES, _rows()


@changed
def straight_through_function_changed() -> Example:
    return Binary(False), CLASSES, _rows()


@architecture
def straight_through_detached() -> Example:
    return Binary(False), CLASSES, _rows()


@architecture
def writes_in_place() -> Example:
    class Writing(Line):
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
            return self.line(x.clone().relu_())

    return Writing(), CLASSES, _rows()


@architecture
def buffer_reassigned() -> Example:
    class Average(Line):
        def __init__(self) -> None:
            super().__init__()
            self.register_buffer("mean", torch.zeros(8))

        def forward(self, x: Tensor) -> Tensor:
            self.mean = 0.9 * self.mean + 0.1 * x.mean(0)
            return self.line(x - self.mean)

    return Average(), CLASSES, _rows()


@architecture
def vector_quantised() -> Example:
    class Codes(nn.Module):
        """VQ-VAE with moving averages for its book of codes."""

        def __init__(self) -> None:
            super().__init__()
            self.encode = nn.Linear(8, 4)
            self.decode = nn.Linear(4, 8)
            self.register_buffer("book", torch.randn(10, 4))
            self.register_buffer("used", torch.ones(10))

        def forward(self, x: Tensor) -> tuple[Tensor, Tensor]:
            found = self.encode(x)
            chosen = torch.cdist(found, self.book).argmin(1)
            if self.training:
                with torch.no_grad():
                    which = F.one_hot(chosen, 10).float()
                    self.used.mul_(0.99).add_(which.sum(0), alpha=0.01)
                    self.book.lerp_(which.T @ found / self.used[:, None], 0.01)
            code = self.book[chosen]
            return self.decode(found + (code - found).detach()), F.mse_loss(found, code.detach())

    def loss(net: nn.Module, batch: Batch) -> Tensor:
        rebuilt, bound = net(batch["x"])
        return F.mse_loss(rebuilt, batch["x"]) + 0.25 * bound

    return Codes(), loss, {"x": torch.randn(6, 8)}


@architecture
def neural_ode() -> Example:
    class Flow(nn.Module):
        def __init__(self) -> None:
            super().__init__()
            self.slope = nn.Sequential(nn.Linear(2, 16), nn.Tanh(), nn.Linear(16, 2))

        def forward(self, x: Tensor) -> Tensor:
            for _ in range(10):
                one = self.slope(x)
                two = self.slope(x + 0.05 * one)
                three = self.slope(x + 0.05 * two)
                x = x + 0.1 / 6 * (one + 2 * two + 2 * three + self.slope(x + 0.1 * three))
            return x

    return Flow(), F.mse_loss, (torch.randn(6, 2), torch.randn(6, 2))


class Scaling(Line):
    """By a number that leaves PyTorch, and how."""

    def __init__(self, how: str) -> None:
        super().__init__()
        self.how = how

    def forward(self, x: Tensor) -> Tensor:
        found = self.line(x)
        if self.how == "item":
            return found / found.detach().abs().max().item()
        if self.how == "constant":
            return found * torch.from_numpy(np.linspace(0, 1, 5, dtype=np.float32))
        if self.how == "numpy":
            return found * torch.from_numpy(np.tanh(found.detach().numpy()))
        return found * torch.tanh(found.detach())


@architecture
def item_in_forward() -> Example:
    return Scaling("item"), CLASSES, _rows()


@architecture
def numpy_constant() -> Example:
    return Scaling("constant"), CLASSES, _rows()


@architecture
def numpy_on_tensor() -> Example:
    return Scaling("numpy"), CLASSES, _rows()


@changed
def numpy_on_tensor_changed() -> Example:
    return Scaling("torch"), CLASSES, _rows()


@architecture
def gumbel_einsum() -> Example:
    class Soft(Line):
        def __init__(self) -> None:
            super().__init__()
            self.shapes = nn.Parameter(torch.randn(5, 8, 4) / 4)

        def forward(self, x: Tensor) -> Tensor:
            curves = torch.exp(-((x[..., None] - torch.linspace(-1, 1, 4)) ** 2))
            picked = F.gumbel_softmax(self.line(x), tau=0.7, hard=True)
            return torch.einsum("bik,oik->bo", curves, self.shapes) + picked

    return Soft(), CLASSES, _rows()


class Halved(Line):
    def forward(self, x: Tensor) -> Tensor:
        with torch.autocast("cpu", torch.bfloat16):
            return self.line(x).float()


@architecture
def autocast() -> Example:
    return Halved(), CLASSES, _rows()
