"""Trainings whose loss is the remarkable part: pairs, players, games, equations."""

from __future__ import annotations

import itertools

import torch
from torch import Tensor, nn
from torch.distributions import Categorical
from torch.nn import functional as F

from architectures.catalogue import Example, architecture, changed

Batch = dict[str, Tensor]


def _net(*widths: int) -> nn.Sequential:
    layers: list[nn.Module] = []
    for before, after in itertools.pairwise(widths):
        layers += [nn.Linear(before, after), nn.ReLU()]
    return nn.Sequential(*layers[:-1])


def _pictures() -> tuple[nn.Module, nn.Module]:
    maker = nn.Sequential(
        nn.ConvTranspose2d(8, 16, 4), nn.BatchNorm2d(16), nn.ReLU(), nn.ConvTranspose2d(16, 1, 4, 2, 1), nn.Tanh()
    )
    judge = nn.Sequential(
        nn.utils.parametrizations.spectral_norm(nn.Conv2d(1, 16, 4, 2, 1)),
        nn.LeakyReLU(0.2),
        nn.Flatten(),
        nn.Linear(256, 1),
    )
    return maker, judge


@architecture
def gan_discriminator() -> Example:
    maker, judge = _pictures()

    def loss(net: nn.Module, batch: Batch) -> Tensor:
        with torch.no_grad():
            fake = maker(torch.randn(len(batch["x"]), 8, 1, 1))
        real = net(batch["x"])
        false = net(fake)
        return F.binary_cross_entropy_with_logits(real, torch.ones_like(real)) + F.softplus(false).mean()

    return judge, loss, {"x": torch.randn(4, 1, 8, 8)}


@architecture
def gan_generator() -> Example:
    maker, judge = _pictures()
    judge.eval().requires_grad_(False)

    def loss(net: nn.Module, batch: Batch) -> Tensor:
        return F.softplus(-judge(net(batch["noise"][:, :, None, None]))).mean()

    return maker, loss, {"noise": torch.randn(4, 8)}


@architecture
def gan_both_in_one_step() -> Example:
    both = nn.ModuleDict({"maker": _net(4, 16, 6), "judge": _net(6, 16, 1)})

    def loss(net: nn.ModuleDict, batch: Batch) -> Tensor:
        fake = net["maker"](torch.randn(len(batch["x"]), 4))
        judged = F.softplus(-net["judge"](batch["x"])) + F.softplus(net["judge"](fake.detach()))
        frozen = torch.func.functional_call(
            net["judge"], {k: v.detach() for k, v in net["judge"].named_parameters()}, fake
        )
        return (judged + F.softplus(-frozen)).mean()

    return both, loss, {"x": torch.randn(8, 6)}


@architecture
def wgan_gradient_penalty() -> Example:
    def loss(net: nn.Module, batch: Batch) -> Tensor:
        x = batch["x"].clone().requires_grad_()
        (gradient,) = torch.autograd.grad(net(x).sum(), x, create_graph=True)
        return ((gradient.norm(dim=1) - 1) ** 2).mean() - net(batch["x"]).mean()

    return _net(6, 16, 1), loss, {"x": torch.randn(8, 6)}


@architecture
def physics_informed() -> Example:
    def loss(net: nn.Module, batch: Batch) -> Tensor:
        slope = torch.func.vmap(torch.func.grad(lambda x: torch.tanh(net(x)).sum()))(batch["x"])
        return ((slope[:, 0] - batch["x"][:, 0]) ** 2).mean()

    return _net(1, 16, 1), loss, {"x": torch.randn(8, 1)}


@architecture
def triplet_siamese() -> Example:
    def loss(net: nn.Module, batch: Batch) -> Tensor:
        return F.triplet_margin_loss(net(batch["anchor"]), net(batch["like"]), net(batch["unlike"]))

    return _net(8, 16, 4), loss, {name: torch.randn(6, 8) for name in ("anchor", "like", "unlike")}


@architecture
def simclr() -> Example:
    def loss(net: nn.Module, batch: Batch) -> Tensor:
        found = F.normalize(net(torch.cat([batch["one"], batch["other"]])), dim=1)
        rows = len(batch["one"])
        alike = (found @ found.T / 0.5).masked_fill(torch.eye(2 * rows, dtype=torch.bool), -1e9)
        return F.cross_entropy(alike, torch.cat([torch.arange(rows, 2 * rows), torch.arange(rows)]))

    return _net(8, 16, 4), loss, {"one": torch.randn(6, 8), "other": torch.randn(6, 8)}


@architecture
def deep_q_learning() -> Example:
    target = _net(4, 16, 3)

    def loss(net: nn.Module, batch: Batch) -> Tensor:
        value = net(batch["before"]).gather(1, batch["action"][:, None])[:, 0]
        with torch.no_grad():
            wanted = batch["reward"] + 0.99 * (1 - batch["over"]) * target(batch["after"]).max(1).values
        return F.smooth_l1_loss(value, wanted)

    batch = {"before": torch.randn(8, 4), "after": torch.randn(8, 4), "action": torch.randint(0, 3, (8,))}
    return _net(4, 16, 3), loss, {**batch, "reward": torch.randn(8), "over": torch.randint(0, 2, (8,)).float()}


@architecture
def ppo_distribution() -> Example:
    def loss(net: nn.Module, batch: Batch) -> Tensor:
        policy = Categorical(logits=net(batch["x"]))
        ratio = torch.exp(policy.log_prob(batch["action"]) - batch["old"])
        gained = torch.min(ratio * batch["gain"], ratio.clamp(0.8, 1.2) * batch["gain"])
        return -(gained + 0.01 * policy.entropy()).mean()

    batch = {"x": torch.randn(8, 4), "action": torch.randint(0, 3, (8,)), "old": -torch.rand(8), "gain": torch.randn(8)}
    return _net(4, 16, 3), loss, batch


class Sounds(nn.Module):
    """Letters out of frames."""

    def __init__(self) -> None:
        super().__init__()
        self.cells = nn.GRU(6, 12, batch_first=True, bidirectional=True)
        self.out = nn.Linear(24, 8)

    def forward(self, x: Tensor) -> Tensor:
        return self.out(self.cells(x)[0]).log_softmax(-1)


@architecture
def ctc_speech() -> Example:
    def loss(net: nn.Module, batch: Batch) -> Tensor:
        lengths = torch.full((len(batch["x"]),), 12), torch.full((len(batch["x"]),), 4)
        return F.ctc_loss(net(batch["x"]).transpose(0, 1), batch["y"], *lengths)

    return Sounds(), loss, {"x": torch.randn(3, 12, 6), "y": torch.randint(1, 8, (3, 4))}


def _detection(selecting: bool) -> Example:
    """Boxes near enough to the true one are corrected; the others say that there is nothing."""

    def loss(net: nn.Module, batch: Batch) -> Tensor:
        found = net(batch["x"]).view(-1, 9, 5)
        near = (batch["anchors"] - batch["box"][:, None]).abs().sum(-1) < 2
        seen = F.binary_cross_entropy_with_logits(found[..., 4], near.float())
        boxes = batch["box"][:, None].expand(-1, 9, 4)
        wrong = F.smooth_l1_loss(found[..., :4] + batch["anchors"], boxes, reduction="none")
        return seen + (wrong[near].mean() if selecting else (wrong.mean(-1) * near).sum() / near.sum())

    net = nn.Sequential(nn.Conv2d(1, 8, 3, 2, 1), nn.ReLU(), nn.Flatten(), nn.Linear(128, 45))
    batch = {"x": torch.randn(4, 1, 8, 8), "box": torch.rand(4, 4), "anchors": torch.rand(4, 9, 4)}
    return net, loss, batch


@architecture
def detection() -> Example:
    return _detection(True)


@changed
def detection_changed() -> Example:
    return _detection(False)


@architecture
def segmentation_dice() -> Example:
    def loss(net: nn.Module, batch: Batch) -> Tensor:
        found = net(batch["x"]).sigmoid()
        return 1 - 2 * (found * batch["y"]).sum() / (found.sum() + batch["y"].sum() + 1)

    net = nn.Sequential(nn.Conv2d(1, 8, 3, padding=1), nn.ReLU(), nn.Conv2d(8, 1, 1))
    return net, loss, {"x": torch.randn(3, 1, 8, 8), "y": torch.randint(0, 2, (3, 1, 8, 8)).float()}
