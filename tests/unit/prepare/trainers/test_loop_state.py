"""Batches that depend on the course of the training are those of `trainer.train()`, or are refused."""

from __future__ import annotations

import pytest
import torch
from transformers import Trainer, TrainerCallback, TrainingArguments

from cyxnode.prepare.trainers.settings import trainer_settings
from cyxnode.protocol.errors import LocalError
from support.training.trainer_jobs import ARGUMENTS, assert_trains_like_local, language_model

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:.*(is not called during training|also trained on)")]
ROWS = [[(7 * row + 3 * column) % 250 for column in range(12)] for row in range(10)]


class Curriculum:
    """Trains on as many tokens of each row as `length_of(trainer)` says."""

    def __init__(self, length_of) -> None:
        self.length_of = length_of
        self.trainer = None
        self.length = 2

    def __call__(self, rows):
        tokens = torch.tensor(rows)
        is_hidden = torch.arange(12) >= self.length_of(self.trainer)
        return {"input_ids": tokens, "labels": tokens.masked_fill(is_hidden, -100)}

    def grow(self) -> None:
        self.length += 1


class Stream(torch.utils.data.IterableDataset):
    def __iter__(self):
        return iter(ROWS[:8])


def trainer_of(folder, length_of, rows=ROWS, **arguments):
    collator = Curriculum(length_of)
    options = TrainingArguments(str(folder), **ARGUMENTS | {"remove_unused_columns": False} | arguments)
    collator.trainer = Trainer(language_model(), options, collator, rows, ROWS)
    return collator.trainer


def by_progress(trainer) -> int:
    state = trainer.state
    return 2 + int(3 * state.epoch) + 4 * state.global_step // state.max_steps + min(state.num_train_epochs, 2)


@pytest.mark.parametrize("arguments", [{}, {"rows": Stream(), "max_steps": 5}])
def test_a_collator_sees_the_steps_and_epochs_of_a_local_run(tmp_path, arguments) -> None:
    assert_trains_like_local(lambda: trainer_of(tmp_path, by_progress, gradient_accumulation_steps=2, **arguments))


def test_a_collator_sees_when_the_model_is_evaluated(tmp_path) -> None:
    arguments = {"eval_strategy": "epoch", "per_device_eval_batch_size": 5, "num_train_epochs": 1}
    assert_trains_like_local(lambda: trainer_of(tmp_path, lambda trainer: 4 + 4 * trainer.model.training, **arguments))


@pytest.mark.parametrize(
    ("length_of", "arguments", "message"),
    [
        (lambda trainer: 2 + len(trainer.state.log_history), {}, r"test_loop_state.py:\d+: reads .* state.log_history"),
        (by_progress, {"eval_strategy": "epoch"}, r"state.epoch.*eval_strategy"),
        (lambda trainer: trainer.model(torch.tensor(ROWS)).logits.argmax(), {}, "runs the model"),
    ],
)
def test_what_only_the_training_can_tell_is_refused(tmp_path, length_of, arguments, message) -> None:
    trainer = trainer_of(tmp_path, length_of, **arguments)
    state = trainer.state
    with pytest.raises(LocalError, match=message):
        trainer_settings(trainer, {})
    assert trainer.state is state and state.global_step == 0


def test_a_callback_that_changes_the_batches_is_refused(tmp_path) -> None:
    stage = {"length": 2}
    losses = []

    class Counting(TrainerCallback):
        length = 2

        def on_epoch_end(self, *args, **kwargs) -> None:
            self.length += 1

    class Staging(TrainerCallback):
        def on_log(self, *args, **kwargs) -> None:
            stage["length"] += 1

    class Growing(TrainerCallback):
        def on_evaluate(self, *args, train_dataloader, **kwargs) -> None:
            train_dataloader.collate_fn.grow()

    class Observing(TrainerCallback):
        def on_log(self, *args, logs, **kwargs) -> None:
            losses.append((stage["length"], logs))

    counting = Counting()
    trainer = trainer_of(tmp_path, lambda _: counting.length + stage["length"])
    for callback in (counting, Staging(), Growing()):
        trainer.add_callback(callback)
        with pytest.raises(LocalError, match=f"{type(callback).__name__}: may change the batches"):
            trainer_settings(trainer, {})
        trainer.remove_callback(callback)
    trainer.add_callback(Observing())
    assert trainer_settings(trainer, {})["max_steps"] == 10
