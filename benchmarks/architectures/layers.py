"""Networks of standard layers for images, tables and sequences."""

from __future__ import annotations

import math

import torch
from torch import Tensor, nn
from torch.nn import functional as F
from torch.nn.utils import parametrizations
from torch.nn.utils.rnn import pack_padded_sequence, pad_packed_sequence

from architectures.catalogue import Example, architecture, changed


def labelled_batch(*shape: int, classes: int = 5) -> tuple[Tensor, Tensor]:
    return torch.randn(*shape), torch.randint(0, classes, (shape[0],))


@architecture
def tabular_mlp() -> Example:
    class Table(nn.Module):
        """Embeds the categorical columns, and passes the numeric columns on unchanged."""

        def __init__(self) -> None:
            super().__init__()
            self.kinds = nn.ModuleList(nn.Embedding(7, 3) for _ in range(4))
            self.rest = nn.Sequential(
                nn.Linear(18, 32), nn.BatchNorm1d(32), nn.ReLU(), nn.Dropout(0.1), nn.Linear(32, 5)
            )

        def forward(self, kinds: Tensor, numbers: Tensor) -> Tensor:
            outputs = [embed(kinds[:, index]) for index, embed in enumerate(self.kinds)]
            return self.rest(torch.cat([*outputs, numbers], 1))

    batch = {"kinds": torch.randint(0, 7, (8, 4)), "numbers": torch.randn(8, 6), "y": torch.randint(0, 5, (8,))}
    return Table(), lambda net, b: F.cross_entropy(net(b["kinds"], b["numbers"]), b["y"]), batch


@architecture
def cnn_small() -> Example:
    layers = [nn.Conv2d(1, 8, 3), nn.BatchNorm2d(8), nn.ReLU(), nn.MaxPool2d(2), nn.Flatten(), nn.Dropout(0.2)]
    return nn.Sequential(*layers, nn.Linear(72, 5)), F.cross_entropy, labelled_batch(8, 1, 8, 8)


@architecture
def conv_autoencoder() -> Example:
    down = [nn.Conv2d(1, 8, 3, stride=2, padding=1), nn.ReLU(), nn.Conv2d(8, 16, 3, stride=2, padding=1), nn.ReLU()]
    up = [nn.ConvTranspose2d(16, 8, 2, stride=2), nn.ReLU(), nn.ConvTranspose2d(8, 1, 2, stride=2), nn.Sigmoid()]
    x = torch.rand(4, 1, 8, 8)
    return nn.Sequential(*down, *up), nn.MSELoss(), (x, x)


@architecture
def variational_autoencoder() -> Example:
    class Autoencoder(nn.Module):
        def __init__(self) -> None:
            super().__init__()
            self.encode = nn.Linear(20, 8)
            self.decode = nn.Linear(4, 20)

        def forward(self, x: Tensor) -> tuple[Tensor, Tensor, Tensor]:
            mean, log_variance = self.encode(x).chunk(2, dim=-1)
            return self.decode(mean + torch.randn_like(mean) * torch.exp(log_variance / 2)), mean, log_variance

    def loss(net: nn.Module, batch: dict[str, Tensor]) -> Tensor:
        outputs, mean, log_variance = net(batch["x"])
        reconstruction_loss = F.binary_cross_entropy_with_logits(outputs, batch["x"], reduction="sum")
        return (reconstruction_loss - 0.5 * torch.sum(1 + log_variance - mean.pow(2) - log_variance.exp())) / len(
            batch["x"]
        )

    return Autoencoder(), loss, {"x": torch.rand(8, 20)}


class Recurrent(nn.Module):
    def __init__(self, cell: type[nn.RNNBase], **options: object) -> None:
        super().__init__()
        self.embed = nn.Embedding(20, 8)
        self.cells = cell(8, 12, batch_first=True, **options)
        self.out = nn.LazyLinear(5)

    def forward(self, x: Tensor) -> Tensor:
        return self.out(self.cells(self.embed(x))[0][:, -1])


@architecture
def lstm_classifier() -> Example:
    net = Recurrent(nn.LSTM, num_layers=2, bidirectional=True, dropout=0.2)
    x = torch.randint(0, 20, (6, 9))
    y = torch.randint(0, 5, (6,))
    net(x)
    return net, F.cross_entropy, (x, y)


@architecture
def gru_seq2seq() -> Example:
    class Translator(nn.Module):
        def __init__(self) -> None:
            super().__init__()
            self.embed = nn.Embedding(15, 8)
            self.encoder = nn.GRU(8, 10, batch_first=True)
            self.cell = nn.GRUCell(8, 10)
            self.out = nn.Linear(10, 15)

        def forward(self, x: Tensor, y: Tensor) -> Tensor:
            hidden = self.encoder(self.embed(x))[1][0]
            outputs = []
            for index in range(y.shape[1]):
                hidden = self.cell(self.embed(y[:, index]), hidden)
                outputs.append(self.out(hidden))
            return torch.stack(outputs, 2)

    batch = {"x": torch.randint(0, 15, (4, 7)), "y": torch.randint(0, 15, (4, 6))}
    return Translator(), lambda net, b: F.cross_entropy(net(b["x"], b["y"][:, :-1]), b["y"][:, 1:]), batch


class Packed(nn.Module):
    """Classifies sequences of different lengths, either packed or padded."""

    def __init__(self, padded: bool) -> None:
        super().__init__()
        self.cells = nn.LSTM(6, 8, batch_first=True)
        self.out = nn.Linear(8, 5)
        self.padded = padded

    def forward(self, x: Tensor, length: Tensor) -> Tensor:
        if self.padded:
            outputs = self.cells(x)[0]
        else:
            packed = pack_padded_sequence(x, length, batch_first=True, enforce_sorted=False)
            outputs = pad_packed_sequence(self.cells(packed)[0], batch_first=True)[0]
        return self.out(outputs[torch.arange(len(x)), length - 1])


def _packed(padded: bool) -> Example:
    batch = {"x": torch.randn(4, 7, 6), "length": torch.tensor([7, 3, 5, 2]), "y": torch.randint(0, 5, (4,))}
    return Packed(padded), lambda net, b: F.cross_entropy(net(b["x"], b["length"]), b["y"]), batch


@architecture
def lstm_packed() -> Example:
    return _packed(False)


@changed
def lstm_packed_changed() -> Example:
    return _packed(True)


@architecture
def unet() -> Example:
    class Block(nn.Sequential):
        def __init__(self, in_channels: int, out_channels: int) -> None:
            super().__init__(
                nn.Conv2d(in_channels, out_channels, 3, padding=1), nn.BatchNorm2d(out_channels), nn.ReLU()
            )

    class UNet(nn.Module):
        def __init__(self) -> None:
            super().__init__()
            self.first = Block(1, 8)
            self.second = Block(8, 16)
            self.deep = Block(16, 32)
            self.up2 = nn.ConvTranspose2d(32, 16, 2, 2)
            self.up1 = nn.ConvTranspose2d(16, 8, 2, 2)
            self.join2 = Block(32, 16)
            self.join1 = Block(16, 8)
            self.out = nn.Conv2d(8, 3, 1)

        def forward(self, x: Tensor) -> Tensor:
            first = self.first(x)
            second = self.second(F.max_pool2d(first, 2))
            deep = self.deep(F.max_pool2d(second, 2))
            second = self.join2(torch.cat([self.up2(deep), second], 1))
            return self.out(self.join1(torch.cat([self.up1(second), first], 1)))

    return UNet(), F.cross_entropy, (torch.randn(2, 1, 16, 16), torch.randint(0, 3, (2, 16, 16)))


@architecture
def wavenet_weight_norm() -> Example:
    class Wave(nn.Module):
        def __init__(self) -> None:
            super().__init__()
            self.layers = nn.ModuleList(
                parametrizations.weight_norm(nn.Conv1d(8, 16, 2, dilation=2**power)) for power in range(3)
            )
            self.stem = nn.Conv1d(1, 8, 1)
            self.out = nn.Conv1d(8, 4, 1)

        def forward(self, x: Tensor) -> Tensor:
            x = self.stem(x)
            for power, layer in enumerate(self.layers):
                filtered, gate = layer(F.pad(x, (2**power, 0))).chunk(2, 1)
                x = x + torch.tanh(filtered) * torch.sigmoid(gate)
            return self.out(x)

    return Wave(), F.cross_entropy, (torch.randn(3, 1, 20), torch.randint(0, 4, (3, 20)))


@architecture
def weight_norm_old() -> Example:
    with_norm = torch.nn.utils.weight_norm(nn.Linear(8, 12))
    return nn.Sequential(with_norm, nn.Tanh(), nn.Linear(12, 5)), F.cross_entropy, labelled_batch(6, 8)


@architecture
def conv3d_video() -> Example:
    layers = [nn.Conv3d(1, 6, 3), nn.ReLU(), nn.AdaptiveAvgPool3d(2), nn.Flatten(), nn.Linear(48, 5)]
    return nn.Sequential(*layers), F.cross_entropy, labelled_batch(3, 1, 5, 8, 8)


@architecture
def spatial_transformer() -> Example:
    class SpatialTransformer(nn.Module):
        def __init__(self) -> None:
            super().__init__()
            self.localization = nn.Linear(64, 6)
            self.net = nn.Linear(64, 5)
            nn.init.zeros_(self.localization.weight)
            self.localization.bias.data.copy_(torch.tensor([1.0, 0, 0, 0, 1, 0]))

        def forward(self, x: Tensor) -> Tensor:
            grid = F.affine_grid(self.localization(x.flatten(1)).view(-1, 2, 3), list(x.shape), align_corners=False)
            return self.net(F.grid_sample(x, grid, align_corners=False).flatten(1))

    return SpatialTransformer(), F.cross_entropy, labelled_batch(4, 1, 8, 8)


class Spectral(nn.Module):
    """A layer of a Fourier neural operator."""

    def __init__(self, real: bool) -> None:
        super().__init__()
        weights = torch.randn(4, 4, 5, dtype=torch.cfloat) / 4
        self.weights = nn.Parameter(torch.view_as_real(weights).contiguous() if real else weights)
        self.stem = nn.Conv1d(1, 4, 1)
        self.out = nn.Conv1d(4, 1, 1)

    def forward(self, x: Tensor) -> Tensor:
        x = self.stem(x)
        weights = self.weights if self.weights.is_complex() else torch.view_as_complex(self.weights)
        spectrum = torch.fft.rfft(x)
        low_modes = torch.einsum("bix,iox->box", spectrum[..., :5], weights)
        return self.out(F.gelu(torch.fft.irfft(F.pad(low_modes, (0, spectrum.shape[-1] - 5)), n=x.shape[-1]) + x))


@architecture
def fourier_neural_operator() -> Example:
    return Spectral(False), F.mse_loss, (torch.randn(3, 1, 16), torch.randn(3, 1, 16))


@changed
def fourier_neural_operator_changed() -> Example:
    return Spectral(True), F.mse_loss, (torch.randn(3, 1, 16), torch.randn(3, 1, 16))


@architecture
def point_net() -> Example:
    class Points(nn.Module):
        def __init__(self) -> None:
            super().__init__()
            self.each = nn.Sequential(nn.Conv1d(3, 16, 1), nn.ReLU(), nn.Conv1d(16, 16, 1))
            self.all = nn.Linear(16, 5)

        def forward(self, x: Tensor) -> Tensor:
            return self.all(self.each(x.transpose(1, 2)).max(2)[0])

    return Points(), F.cross_entropy, labelled_batch(4, 10, 3)


@architecture
def nerf() -> Example:
    class Field(nn.Module):
        """Renders the colour of each ray through a radiance field."""

        def __init__(self) -> None:
            super().__init__()
            self.net = nn.Sequential(nn.Linear(27, 24), nn.ReLU(), nn.Linear(24, 4))

        def forward(self, origin: Tensor, direction: Tensor) -> Tensor:
            depth = torch.linspace(1, 3, 6) + torch.rand(6) / 6
            points = origin[:, None] + direction[:, None] * depth[:, None]
            scales = 2.0 ** torch.arange(4) * math.pi
            waves = (points[..., None] * scales).flatten(-2)
            outputs = self.net(torch.cat([points, waves.sin(), waves.cos()], -1))
            opacity = 1 - torch.exp(-F.relu(outputs[..., 3]) * 0.4)
            transmittance = torch.cumprod(torch.cat([torch.ones(len(origin), 1), 1 - opacity + 1e-10], 1), 1)[:, :-1]
            return ((opacity * transmittance)[..., None] * outputs[..., :3].sigmoid()).sum(1)

    batch = {"origin": torch.randn(8, 3), "direction": torch.randn(8, 3), "colour": torch.rand(8, 3)}
    return Field(), lambda net, b: F.mse_loss(net(b["origin"], b["direction"]), b["colour"]), batch
