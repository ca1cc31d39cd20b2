"""Architectures with unusual losses: adversarial, contrastive, reinforcement learning and physics-informed."""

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
    for in_features, out_features in itertools.pairwise(widths):
        layers += [nn.Linear(in_features, out_features), nn.ReLU()]
    return nn.Sequential(*layers[:-1])


def _image_gan() -> tuple[nn.Module, nn.Module]:
    generator = nn.Sequential(
        nn.ConvTranspose2d(8, 16, 4), nn.BatchNorm2d(16), nn.ReLU(), nn.ConvTranspose2d(16, 1, 4, 2, 1), nn.Tanh()
    )
    discriminator = nn.Sequential(
        nn.utils.parametrizations.spectral_norm(nn.Conv2d(1, 16, 4, 2, 1)),
        nn.LeakyReLU(0.2),
        nn.Flatten(),
        nn.Linear(256, 1),
    )
    return generator, discriminator


@architecture
def gan_discriminator() -> Example:
    generator, discriminator = _image_gan()

    def loss(net: nn.Module, batch: Batch) -> Tensor:
        with torch.no_grad():
            fake = generator(torch.randn(len(batch["x"]), 8, 1, 1))
        real_logits = net(batch["x"])
        fake_logits = net(fake)
        return (
            F.binary_cross_entropy_with_logits(real_logits, torch.ones_like(real_logits))
            + F.softplus(fake_logits).mean()
        )

    return discriminator, loss, {"x": torch.randn(4, 1, 8, 8)}


@architecture
def gan_generator() -> Example:
    generator, discriminator = _image_gan()
    discriminator.eval().requires_grad_(False)

    def loss(net: nn.Module, batch: Batch) -> Tensor:
        return F.softplus(-discriminator(net(batch["noise"][:, :, None, None]))).mean()

    return generator, loss, {"noise": torch.randn(4, 8)}


@architecture
def gan_both_in_one_step() -> Example:
    both = nn.ModuleDict({"generator": _net(4, 16, 6), "discriminator": _net(6, 16, 1)})

    def loss(net: nn.ModuleDict, batch: Batch) -> Tensor:
        fake = net["generator"](torch.randn(len(batch["x"]), 4))
        discriminator_loss = F.softplus(-net["discriminator"](batch["x"])) + F.softplus(
            net["discriminator"](fake.detach())
        )
        frozen = torch.func.functional_call(
            net["discriminator"], {k: v.detach() for k, v in net["discriminator"].named_parameters()}, fake
        )
        return (discriminator_loss + F.softplus(-frozen)).mean()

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
        outputs = F.normalize(net(torch.cat([batch["one"], batch["other"]])), dim=1)
        rows = len(batch["one"])
        similarity = (outputs @ outputs.T / 0.5).masked_fill(torch.eye(2 * rows, dtype=torch.bool), -1e9)
        return F.cross_entropy(similarity, torch.cat([torch.arange(rows, 2 * rows), torch.arange(rows)]))

    return _net(8, 16, 4), loss, {"one": torch.randn(6, 8), "other": torch.randn(6, 8)}


@architecture
def deep_q_learning() -> Example:
    target = _net(4, 16, 3)

    def loss(net: nn.Module, batch: Batch) -> Tensor:
        value = net(batch["before"]).gather(1, batch["action"][:, None])[:, 0]
        with torch.no_grad():
            target_value = batch["reward"] + 0.99 * (1 - batch["over"]) * target(batch["after"]).max(1).values
        return F.smooth_l1_loss(value, target_value)

    batch = {"before": torch.randn(8, 4), "after": torch.randn(8, 4), "action": torch.randint(0, 3, (8,))}
    return _net(4, 16, 3), loss, {**batch, "reward": torch.randn(8), "over": torch.randint(0, 2, (8,)).float()}


@architecture
def ppo_distribution() -> Example:
    def loss(net: nn.Module, batch: Batch) -> Tensor:
        policy = Categorical(logits=net(batch["x"]))
        ratio = torch.exp(policy.log_prob(batch["action"]) - batch["old"])
        objective = torch.min(ratio * batch["gain"], ratio.clamp(0.8, 1.2) * batch["gain"])
        return -(objective + 0.01 * policy.entropy()).mean()

    batch = {"x": torch.randn(8, 4), "action": torch.randint(0, 3, (8,)), "old": -torch.rand(8), "gain": torch.randn(8)}
    return _net(4, 16, 3), loss, batch


class SpeechRecognizer(nn.Module):
    """Predicts the log-probabilities of letters for each audio frame."""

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

    return SpeechRecognizer(), loss, {"x": torch.randn(3, 12, 6), "y": torch.randint(1, 8, (3, 4))}


def _detection(selecting: bool) -> Example:
    """Return a detector that regresses the anchors near the true box, and classifies the others as background."""

    def loss(net: nn.Module, batch: Batch) -> Tensor:
        outputs = net(batch["x"]).view(-1, 9, 5)
        near = (batch["anchors"] - batch["box"][:, None]).abs().sum(-1) < 2
        objectness_loss = F.binary_cross_entropy_with_logits(outputs[..., 4], near.float())
        boxes = batch["box"][:, None].expand(-1, 9, 4)
        box_loss = F.smooth_l1_loss(outputs[..., :4] + batch["anchors"], boxes, reduction="none")
        return objectness_loss + (box_loss[near].mean() if selecting else (box_loss.mean(-1) * near).sum() / near.sum())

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
        outputs = net(batch["x"]).sigmoid()
        return 1 - 2 * (outputs * batch["y"]).sum() / (outputs.sum() + batch["y"].sum() + 1)

    net = nn.Sequential(nn.Conv2d(1, 8, 3, padding=1), nn.ReLU(), nn.Conv2d(8, 1, 1))
    return net, loss, {"x": torch.randn(3, 1, 8, 8), "y": torch.randint(0, 2, (3, 1, 8, 8)).float()}
