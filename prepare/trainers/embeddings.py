"""Refuses the Trainers of sentence-transformers whose steps are not one graph of tensors."""

from __future__ import annotations

import sys
from typing import Any

from ...protocol.errors import LocalError

_ONE_DATASET_FIX = "join them with datasets.concatenate_datasets, or train on each in a job of its own"


def check_embedding_trainer(trainer: Any) -> None:
    """Raise LocalError for a cross-encoder, and for several datasets that need different steps."""
    library = sys.modules.get("sentence_transformers")
    if library is None:
        return
    if type(trainer.data_collator).__module__.startswith("sentence_transformers.cross_encoder."):
        message = "is not supported, because its losses tokenize texts within the training step"
        fix = "train an AutoModelForSequenceClassification on tokenized pairs with transformers' Trainer"
        raise LocalError(message, field="CrossEncoderTrainer", fix=fix)
    datasets = trainer.train_dataset
    if not isinstance(trainer, library.SentenceTransformerTrainer) or not isinstance(datasets, dict):
        return
    if len({frozenset(dataset.column_names or ()) for dataset in datasets.values()}) > 1:
        difference = " with different columns"
    elif len(datasets) > 1 and trainer.should_dataset_name_column_be_added(datasets, trainer.args, trainer.loss):
        difference = ", each with its own loss, prompts or routes"
    else:
        return
    message = f"has several datasets{difference}, which is not supported: a job computes every step in the same way"
    raise LocalError(message, field="train_dataset", fix=_ONE_DATASET_FIX)
