"""A juror tests its bf16 tolerance on half a batch. With one example per batch, that is half of its tokens."""

import pytest
import torch
from transformers import Trainer, TrainingArguments

from cyxnode.executor.judging.rule import can_be_judged
from cyxnode.executor.steps.computation import Computation
from cyxnode.executor.steps.order import check_order
from cyxnode.protocol.errors import LocalError
from support.training.trainer_jobs import ARGUMENTS, language_model, prepare_trainer
from support.training.training_orders import result_of

pytestmark = pytest.mark.slow
TOKENS = [5, 6, 7, 8, 5, 6, 7, 8]


def computation_of(folder, labels, accumulation):
    settings = {"per_device_train_batch_size": 1, "gradient_accumulation_steps": accumulation}
    arguments = TrainingArguments(str(folder), **ARGUMENTS | settings | {"max_steps": 1, "max_grad_norm": 0})
    trainer = Trainer(language_model(), arguments, train_dataset=[{"input_ids": TOKENS, "labels": labels}])
    prepared = prepare_trainer(trainer, precision="bf16")
    return Computation(check_order(prepared.order, prepared.blobs), torch.device("cpu"))


def test_an_example_whose_first_half_has_no_label_can_be_verified(tmp_path):
    compute = computation_of(tmp_path, [-100] * 6 + TOKENS[6:], accumulation=1)
    assert result_of(can_be_judged(compute, 0, compute.first, 0))


def test_equal_halves_are_recognized_with_gradient_accumulation_too(tmp_path):
    with pytest.raises(LocalError, match="could not tell half of a batch"):
        computation_of(tmp_path, TOKENS, accumulation=2)
