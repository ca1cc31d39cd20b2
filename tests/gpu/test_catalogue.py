"""Each model of benchmarks/architectures passes a GPU's trial, and a juror on the GPU accepts a CPU's step of it."""

from __future__ import annotations

import importlib
import sys
from collections.abc import Mapping
from contextlib import nullcontext
from pathlib import Path
from unittest.mock import patch

import pytest
import torch
from torch import nn

import mock_cuda
from cyxnode.executor.data.columns import Columns
from cyxnode.executor.steps.computation import Computation
from cyxnode.executor.steps.layout import array_of
from cyxnode.executor.steps.order import check_order
from cyxnode.executor.training.trial import try_training
from cyxnode.prepare.capture.capture import capture
from cyxnode.prepare.jobs.order import Recipe, order_of
from cyxnode.protocol.errors import LocalError
from support.training.device_comparison import judge_steps
from support.training.training_orders import CPU, result_of

pytestmark = [pytest.mark.gpu, pytest.mark.filterwarnings("ignore")]
SOURCES = ("attention", "language", "layers", "losses", "oddities", "sounds", "vision")
REFUSED = {"longformer_classifier": "has data-dependent control flow"}
"""Longformer branches on its attention mask, and sizes tensors by the number of tokens with global attention."""
UNSTABLE = {"funnel_classifier", "layoutlm_classifier", "spatial_transformer"}
"""With these weights and batches, rounding may decide their gradient on any device."""
SEEDS = {"mobilenet_v2": 1}
"""With the usual seed, rounding decides about 2 % of its gradient. That is the limit, so devices may disagree."""
DECISIVE = {
    "autocast", "bloom", "checkpointed", "ctc_speech", "deberta_v2_classifier", "deeplab_mobilenet", "detection",
    "detr", "diffusion", "efficientnet", "esm_protein_classifier", "fourier_neural_operator", "funnel_classifier",
    "gan_discriminator", "gcn_dense", "gemma2", "graph_attention", "graph_sage", "gru_seq2seq", "gumbel_einsum",
    "item_in_forward", "levit", "llama_classifier", "llama_lora", "longformer_classifier", "lstm_classifier",
    "lstm_packed", "mamba2", "mixtral", "mixture_selecting", "mobilenet_v1", "mobilevit_v2", "modernbert_classifier",
    "nerf", "nn_transformer_encoder", "opt", "patch_time_series", "physics_informed", "poolformer", "ppo_distribution",
    "recommender", "rwkv", "simclr", "spatial_transformer", "straight_through_function", "swin", "t5",
    "triplet_siamese", "vector_quantised", "videomae", "vit_masked_autoencoder", "weight_norm_old",
    "wgan_gradient_penalty", "writes_in_place", "xlm_roberta_answers", "xlnet_classifier",
}  # fmt: skip
"""Together these use every operator of the catalogue, with each result type and flag. The others are marked long."""


def catalogue():
    """Return the models. One that capture refuses gets the change that the error suggests."""
    if not mock_cuda.is_active():
        return {"not loaded": None}
    with patch.object(sys, "path", [str(Path(__file__).parents[2] / "benchmarks"), *sys.path]):
        for source in SOURCES:
            importlib.import_module(f"architectures.{source}")
        from architectures.catalogue import ARCHITECTURES, CHANGED
    return ARCHITECTURES | CHANGED


MODELS = catalogue()


def order_for(module, loss, batch, precision):
    columns = batch if isinstance(batch, Mapping) else dict(zip("xy", batch, strict=True))
    data = Columns({key: array_of(value) for key, value in columns.items()}, as_tuple=columns is not batch)
    captured = capture(module.train(), loss, batch, precision=precision)
    return check_order(*order_of(captured, data, data, Recipe(clip=1.0, epochs=2)))


def objection(checked, device):
    return result_of(try_training(Computation(checked, device), device, deadline=0.0)).objection


@pytest.mark.parametrize(
    "name", [one if one in DECISIVE else pytest.param(one, marks=pytest.mark.long) for one in MODELS]
)
def test_a_gpu_accepts_and_verifies_every_model_that_a_cpu_accepts(device, name):
    torch.manual_seed(SEEDS.get(name, 7))
    module, loss, batch = MODELS[name]()
    if name in REFUSED:
        with pytest.raises(LocalError, match=REFUSED[name]):
            order_for(module, loss, batch, "float32")
        return
    checked = order_for(module, loss, batch, "bf16" if name == "autocast" else "float32")
    with mock_cuda.without_cudnn() if any(isinstance(one, nn.RNNBase) for one in module.modules()) else nullcontext():
        if declined := objection(checked, device):
            assert name in UNSTABLE and declined == objection(checked, CPU)
        else:
            assert judge_steps(checked, CPU, device, 1)[1] == ""
