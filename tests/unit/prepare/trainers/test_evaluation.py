"""A Trainer's validation loss is that of transformers, and the user learns if it is no fair test."""

import pytest
import torch
from torch import nn

from cyxnode.prepare.datasets.notes import DataWarning
from cyxnode.prepare.jobs.job import prepare
from cyxnode.protocol.errors import LocalError
from support.training.data_jobs import job_from_settings

transformers = pytest.importorskip("transformers")
pytestmark = pytest.mark.slow
ROWS = [{"input_ids": [number + 2] * (1 + number % 5), "labels": number % 2} for number in range(40)]


class Model(nn.Module):
    def __init__(self, masks_padding):
        super().__init__()
        self.embedding = nn.Embedding(50, 2)
        self.masks_padding = masks_padding

    def forward(self, input_ids, attention_mask, labels):
        vectors = self.embedding(input_ids) * (attention_mask[..., None] if self.masks_padding else 1)
        return {"loss": nn.functional.cross_entropy(vectors.sum(1), labels)}


def collate(rows):
    tokens = nn.utils.rnn.pad_sequence([torch.tensor(row["input_ids"]) for row in rows], True, 1, "left")
    labels = torch.tensor([row["labels"] for row in rows])
    return {"input_ids": tokens, "attention_mask": (tokens != 1).long(), "labels": labels}


def prepared(folder, validation, *, masks_padding=True, **arguments):
    usual = {"use_cpu": True, "report_to": [], "eval_strategy": "epoch", "per_device_eval_batch_size": 2}
    arguments = transformers.TrainingArguments(folder, **usual, **arguments)
    trainer = transformers.Trainer(Model(masks_padding), arguments, collate, ROWS[:32], validation)
    return prepare(job_from_settings({"model": trainer}))


def test_validation_examples_that_are_trained_on_are_counted_whatever_their_padding(tmp_path):
    with pytest.warns(DataWarning, match="eval_dataset: 2 of 4 examples .*also trained on"):
        assert prepared(tmp_path, [*ROWS[30:32], *ROWS[35:37]]).held_out.rows == 4


def test_an_ordinary_trainer_gets_no_warning_however_long_it_trains(tmp_path):
    prepared(tmp_path, ROWS[32:], max_steps=504)


def test_a_validation_loss_that_padding_would_change_is_refused(tmp_path):
    with pytest.raises(LocalError, match=r"eval_dataset: .*padding changes the loss"):
        prepared(tmp_path, ROWS[32:], masks_padding=False)
