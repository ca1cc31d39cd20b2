"""Predictions are refused for a module whose layers are as PyTorch has created them."""

import pytest
import torch
from torch import nn

from cyxnode.prepare.jobs.untrained import LAST_JOBS, check_module_is_trained
from cyxnode.protocol.errors import LocalError

MODULES = {
    "linear": lambda: nn.Sequential(nn.Linear(3, 2), nn.Linear(2, 1)),
    "convolution": lambda: nn.Sequential(nn.Conv2d(3, 4, 3), nn.BatchNorm2d(4)),
    "lstm": lambda: nn.Sequential(nn.LSTM(4, 6, 2), nn.Linear(6, 4)),
    "embedding": lambda: nn.Sequential(nn.Embedding(11, 3, padding_idx=0), nn.Linear(3, 4)),
    "bf16": lambda: nn.Linear(300, 200).bfloat16(),
    "float16": lambda: nn.Linear(1_000, 200).half(),
    "float64": lambda: nn.Linear(8, 8).double(),
}


@pytest.fixture(autouse=True)
def without_a_chosen_seed():
    torch.manual_seed(2**50)


@pytest.mark.parametrize("kind", MODULES)
def test_a_new_module_is_refused(kind):
    with pytest.raises(LocalError, match="model: has the random weights"):
        check_module_is_trained(MODULES[kind]())


@pytest.mark.parametrize("kind", MODULES)
@pytest.mark.parametrize("scale", [0.0, 0.01, 1.5])
def test_weights_from_elsewhere_are_accepted_however_small(kind, scale):
    module = MODULES[kind]()
    for weight in module.parameters():
        weight.data = scale * torch.arange(weight.numel()).cos().view_as(weight)
    check_module_is_trained(module)


def test_a_module_that_a_job_has_trained_is_refused_whatever_the_seed():
    module = MODULES["linear"]()
    LAST_JOBS[module] = "first"
    torch.manual_seed(0)
    with pytest.raises(LocalError, match="run of job first"):
        check_module_is_trained(module)


def test_a_new_adapter_of_a_loaded_model_is_accepted():
    module = nn.Sequential(nn.Linear(8, 4), nn.Linear(4, 8))
    nn.init.zeros_(module[1].weight)
    check_module_is_trained(module)


def test_a_lazy_module_and_one_from_inference_mode_are_accepted():
    with torch.inference_mode():
        module = nn.Linear(8, 4)
        module.load_state_dict(nn.Linear(8, 4).state_dict())
    check_module_is_trained(module)
    check_module_is_trained(nn.LazyLinear(4))
