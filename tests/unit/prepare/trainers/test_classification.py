"""Each argument, method and callback of a Trainer is honoured, has no effect, or is named before paying."""

from __future__ import annotations

import sys
import time
from dataclasses import dataclass, fields
from types import ModuleType

import pytest
import torch
from transformers import EarlyStoppingCallback, Seq2SeqTrainingArguments, Trainer, TrainerCallback, TrainingArguments

from cyxnode.prepare.trainers import arguments
from cyxnode.prepare.trainers.settings import trainer_settings
from cyxnode.protocol.errors import LocalError
from support.training.trainer_jobs import bert_model, bert_trainer, prepare_trainer, sft_trainer

pytestmark = pytest.mark.filterwarnings("ignore:.*also trained on")
BEST = {"eval_strategy": "epoch", "save_strategy": "epoch", "load_best_model_at_end": True}


def test_every_field_is_in_exactly_one_class() -> None:
    from trl import DPOConfig, SFTConfig

    names = [*arguments.HONOURED, *arguments.WITHOUT_EFFECT, *arguments.REPORTED, *arguments.REFUSED]
    all_fields = (*fields(Seq2SeqTrainingArguments), *fields(SFTConfig), *fields(DPOConfig))
    assert [field.name for field in all_fields if names.count(field.name) != 1] == []


def test_an_unknown_field_is_refused_unless_it_is_the_users_or_has_its_default(tmp_path) -> None:
    @dataclass
    class OwnArguments(TrainingArguments):
        temperature: float = 1.0
        margin: float = 0.0

    assert arguments.check_arguments(OwnArguments(str(tmp_path), use_cpu=True, margin=0.5)) == []
    OwnArguments.__module__ = "trl.trainer"
    assert arguments.check_arguments(OwnArguments(str(tmp_path), use_cpu=True)) == []
    with pytest.raises(LocalError, match="margin: is unknown"):
        arguments.check_arguments(OwnArguments(str(tmp_path), use_cpu=True, margin=0.5))


@pytest.mark.parametrize(
    ("changes", "overrides", "field"),
    [
        (
            {"neftune_noise_alpha": 5.0, "resume_from_checkpoint": "a"},
            {},
            "neftune_noise_alpha, resume_from_checkpoint",
        ),
        ({"optim": "paged_lion_8bit"}, {}, "optim"),
        (BEST | {"metric_for_best_model": "accuracy"}, {}, "metric_for_best_model"),
        ({"num_train_epochs": 0}, {}, "Trainer"),
        ({}, {"data": [1]}, "data"),
        ({}, {"loss": "mse"}, "loss"),
    ],
)
def test_what_would_change_the_weights_is_refused(tmp_path, changes, overrides, field) -> None:
    with pytest.raises(LocalError) as refusal:
        trainer_settings(bert_trainer(tmp_path, **changes), overrides)
    assert refusal.value.field == field


def test_the_best_model_and_early_stopping_become_settings(tmp_path) -> None:
    settings = trainer_settings(bert_trainer(tmp_path, parts={"callbacks": [EarlyStoppingCallback(3)]}, **BEST), {})
    assert [settings[name] for name in ("eval_steps", "save_steps", "best", "patience")] == ["epoch", "epoch", True, 3]


def test_what_only_reports_is_named(tmp_path) -> None:
    class Logging(Trainer):
        def log(self, *args) -> None:
            print(args)

    class Timer(TrainerCallback):
        def on_step_begin(self, args, state, control, **kwargs) -> None:
            self.start = time.time()

        def on_step_end(self, args, state, control, **kwargs) -> None:
            print(state.global_step, time.time() - self.start)

        def on_evaluate(self, args, state, control, model, **kwargs) -> None:
            print(model.generate())

    parts = {"callbacks": [Timer()], "compute_metrics": dict}
    trainer = bert_trainer(tmp_path, Logging, parts, eval_strategy="epoch", save_total_limit=1)
    with pytest.warns(UserWarning) as warnings:
        trainer_settings(trainer, {})
    for name, warning in zip(("Logging.log", "save_total_limit", "Timer", "compute_metrics"), warnings, strict=True):
        assert name in str(warning.message)


def freeze(model) -> None:
    model.requires_grad_(False)


class Freezing(TrainerCallback):
    def on_epoch_end(self, args, state, control, model, **kwargs) -> None:
        freeze(model)


class FreezingAfterEvaluation(TrainerCallback):
    def on_evaluate(self, args, state, control, model, **kwargs) -> None:
        freeze(model)


class Stopping(TrainerCallback):
    def on_log(self, args, state, control, **kwargs) -> None:
        self.stop(control)

    def stop(self, control) -> None:
        control.should_training_stop = True


class Annealing(TrainerCallback):
    def on_step_end(self, args, state, control, model, **kwargs) -> None:
        model.epoch = state.epoch


@pytest.mark.parametrize("kind", [Freezing, FreezingAfterEvaluation, Stopping, Annealing])
def test_a_callback_that_steers_is_refused(tmp_path, kind) -> None:
    with pytest.raises(LocalError, match=f"{kind.__name__}: may change the training"):
        trainer_settings(bert_trainer(tmp_path, parts={"callbacks": [kind()]}), {})


@pytest.mark.parametrize("method", ["training_step", "train", "_prepare_inputs"])
def test_an_overridden_loop_is_refused(tmp_path, method) -> None:
    with pytest.raises(LocalError, match=f"Own.{method}: overrides"):
        trainer_settings(bert_trainer(tmp_path, type("Own", (Trainer,), {method: print})), {})


def test_a_loss_that_reads_the_step_number_is_refused(tmp_path) -> None:
    def annealed_loss(outputs, labels, num_items_in_batch):
        return outputs.logits.mean() / (1 + trainer.state.global_step)

    trainer = bert_trainer(tmp_path, parts={"compute_loss_func": annealed_loss})
    with pytest.raises(LocalError, match=r"state\.global_step"):
        prepare_trainer(trainer)


def test_a_loss_that_reads_a_callback_is_refused(tmp_path) -> None:
    class Ramp(TrainerCallback):
        weight = 0.0

        def on_step_end(self, *args, **kwargs) -> None:
            self.weight += 0.1

    ramp = Ramp()
    parts = {"callbacks": [ramp], "compute_loss_func": lambda outputs, *_, **__: ramp.weight * outputs.logits.mean()}
    with pytest.warns(UserWarning, match="Ramp is not called"), pytest.raises(LocalError, match="read by the loss"):
        trainer_settings(bert_trainer(tmp_path, parts=parts), {})


def test_a_loss_that_counts_its_calls_is_refused(tmp_path) -> None:
    class Counting(Trainer):
        calls = 0

        def compute_loss(self, model, inputs, **options):
            self.calls += 1
            return model(**inputs).loss * (1 if self.calls < 50 else 2)

    with pytest.raises(LocalError, match="calls: changes from step to step"):
        prepare_trainer(bert_trainer(tmp_path, Counting))


def test_an_sft_loss_that_differs_from_its_replacement_is_refused(tmp_path, monkeypatch) -> None:
    trainer = sft_trainer(tmp_path)
    compute_loss = type(trainer).compute_loss
    monkeypatch.setattr(type(trainer), "compute_loss", lambda *args, **kwargs: 1.01 * compute_loss(*args, **kwargs))
    with pytest.raises(LocalError, match="cannot reproduce"):
        trainer_settings(trainer, {})


def test_a_failure_of_the_replaced_loss_is_not_blamed_on_the_data(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr("cyxnode.prepare.trainers.sft.cross_entropies", torch.cat)
    with pytest.raises(LocalError, match="cyxnode's own code fails") as refusal:
        trainer_settings(sft_trainer(tmp_path), {})
    assert "data" not in refusal.value.fix
    with pytest.raises(LocalError, match=r"ZeroDivisionError.*correct the Trainer's data"):
        trainer_settings(bert_trainer(tmp_path, parts={"data_collator": lambda rows: len(rows) / 0}), {})


def test_a_trainer_that_unsloth_has_rewritten_is_named(tmp_path, monkeypatch) -> None:
    trainer = bert_trainer(tmp_path, type("SFTTrainer", (Trainer,), {"_wrap_model": print}))
    monkeypatch.setitem(sys.modules, "unsloth", ModuleType("unsloth"))
    with pytest.raises(LocalError, match=r"nodes do not run Unsloth.*cyxnode finetune"):
        trainer_settings(trainer, {})


def test_half_precision_weights_are_trained_in_float32(tmp_path) -> None:
    settings = trainer_settings(bert_trainer(tmp_path, parts={"model": bert_model().bfloat16()}), {})
    assert settings["model"].dtype == torch.float32
    assert "converted" in settings["data"].notes[0]
