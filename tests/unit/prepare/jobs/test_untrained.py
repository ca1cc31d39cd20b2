"""Predictions are refused for a module whose weights this process has drawn, and for no other."""

import pytest
import torch
from torch import nn

from cyxnode.prepare.jobs.untrained import check_module_is_trained
from cyxnode.protocol.errors import LocalError


def initialized(initialize):
    layer = nn.Linear(9, 5)
    initialize(layer.weight)
    return layer


MODULES = {
    "linear": lambda: nn.Sequential(nn.Linear(3, 2), nn.Linear(2, 1)),
    "convolution": lambda: nn.Sequential(nn.Conv2d(3, 4, 3), nn.BatchNorm2d(4)),
    "lstm": lambda: nn.LSTM(4, 6, 2),
    "embedding": lambda: nn.Embedding(11, 3),
    "padded embedding": lambda: nn.Sequential(nn.Embedding(11, 3, padding_idx=0), nn.Linear(3, 4)),
    "transformer": lambda: nn.TransformerEncoder(nn.TransformerEncoderLayer(8, 2, 16, batch_first=True), 3),
    "xavier": lambda: initialized(nn.init.xavier_uniform_),
    "normal": lambda: initialized(lambda weight: weight.data.normal_(0, 0.02)),
    "after data": lambda: (torch.randn(1_100_001), nn.Linear(8, 8))[1],
}


@pytest.fixture(autouse=True)
def without_a_chosen_seed():
    torch.manual_seed(2**50)


@pytest.mark.parametrize("kind", MODULES)
def test_a_new_module_is_refused(kind):
    with pytest.raises(LocalError, match="model: has the random weights"):
        check_module_is_trained(MODULES[kind]())


@pytest.mark.parametrize("kind", MODULES)
def test_weights_from_elsewhere_are_accepted_however_small(kind):
    module = MODULES[kind]()
    for weight in module.parameters():
        weight.data = torch.arange(weight.numel()).sin().view_as(weight) / 100
    check_module_is_trained(module)


def test_a_slight_training_of_one_weight_is_accepted():
    module = nn.Linear(30, 4)
    module.weight.data[2, 17] *= 0.99
    check_module_is_trained(module)


def test_a_new_adapter_of_a_loaded_model_is_accepted():
    module = nn.Sequential(nn.Linear(8, 4), initialized(nn.init.zeros_))
    check_module_is_trained(module)
