"""A job made from a Trainer gives the weights of `trainer.train()`."""

from __future__ import annotations

from functools import partial

import pytest
import torch
from torch.nn import functional

from cyxnode.prepare.readers.padding import PADDED_SHAPES
from support.training.trainer_jobs import (
    ARGUMENTS,
    assert_trains_like_local,
    bert_model,
    bert_trainer,
    language_model,
    sft_trainer,
    t5_trainer,
    token_lists,
    whisper_trainer,
)

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:.*also trained on")]


def test_bert_with_decay_groups_clipping_and_a_partial_epoch(tmp_path) -> None:
    arguments = {"weight_decay": 0.5, "max_grad_norm": 0.1, "warmup_steps": 2, "lr_scheduler_type": "cosine"}
    arguments |= {"num_train_epochs": 2.5, "eval_strategy": "epoch", "per_device_eval_batch_size": 7}
    prepared = assert_trains_like_local(partial(bert_trainer, tmp_path, examples=21, longest=30, **arguments))
    assert len(prepared.plan.shapes) <= PADDED_SHAPES


def test_t5_with_label_smoothing_and_a_short_last_step(tmp_path) -> None:
    arguments = {"label_smoothing_factor": 0.1, "gradient_accumulation_steps": 3, "eval_strategy": "epoch"}
    prepared = assert_trains_like_local(partial(t5_trainer, tmp_path, **arguments))
    assert any("are padded to" in note for note in prepared.notes)


def test_whisper_uploads_each_recording_about_once(tmp_path) -> None:
    prepared = assert_trains_like_local(partial(whisper_trainer, tmp_path, num_train_epochs=4))
    assert len(prepared.plan.shapes) == 1
    assert prepared.train.rows < 2 * 20


@pytest.mark.parametrize(
    "arguments",
    [
        {"gradient_accumulation_steps": 2},
        {"packing": True, "max_length": 320, "per_device_train_batch_size": 1, "loss_type": "dft"},
    ],
)
def test_sft(tmp_path, arguments) -> None:
    assert_trains_like_local(partial(sft_trainer, tmp_path, **arguments))


def test_sft_of_a_lora_in_the_default_precision(tmp_path) -> None:
    from peft import LoraConfig

    def make_trainer():
        parts = {"peft_config": LoraConfig(r=2, task_type="CAUSAL_LM"), "model": language_model(num_hidden_layers=6)}
        return sft_trainer(tmp_path, parts=parts, bf16=None, max_steps=2)

    assert assert_trains_like_local(make_trainer, tolerance=0.05).order.precision == "bf16"


@pytest.mark.parametrize(
    ("kind", "arguments"), [("PromptTuningConfig", {"gradient_accumulation_steps": 2}), ("PromptEncoderConfig", {})]
)
def test_sft_with_virtual_tokens(tmp_path, kind, arguments) -> None:
    import peft

    def make_trainer():
        adapter = getattr(peft, kind)(task_type="CAUSAL_LM", num_virtual_tokens=4)
        return sft_trainer(tmp_path, parts={"peft_config": adapter}, **arguments)

    assert_trains_like_local(make_trainer)


@pytest.mark.parametrize(
    ("family", "changes"),
    [
        ("gemma2", {"final_logit_softcapping": 0.1}),
        ("granite", {"logits_scaling": 0.2}),
        ("cohere", {"logit_scale": 3.0}),
    ],
)
def test_sft_does_not_hold_logits_that_are_scaled_or_capped(tmp_path, family, changes) -> None:
    from peft import LoraConfig

    def make_trainer():
        adapter = LoraConfig(r=2, task_type="CAUSAL_LM", target_modules=["v_proj"])
        return sft_trainer(tmp_path, parts={"peft_config": adapter, "model": language_model(family, **changes)})

    assert b"linear_cross_entropy" in assert_trains_like_local(make_trainer).captured.document


def test_a_subclass_of_sft_trainer_on_a_model_that_caps_its_logits(tmp_path) -> None:
    from trl import SFTTrainer

    class Doubled(SFTTrainer):
        def compute_loss(self, *args, **kwargs):
            return 2 * super().compute_loss(*args, **kwargs)

    assert_trains_like_local(
        lambda: sft_trainer(tmp_path, Doubled, {"model": language_model("gemma2", final_logit_softcapping=0.1)})
    )


def test_an_overridden_loss_with_a_teacher(tmp_path) -> None:
    from transformers import Trainer

    class Distilling(Trainer):
        def __init__(self, **parts) -> None:
            self.teacher = bert_model().eval()
            super().__init__(**parts)

        def compute_loss(self, model, inputs, return_outputs=False, num_items_in_batch=None):
            labels = inputs.pop("labels")
            logits = model(**inputs).logits
            with torch.no_grad():
                teacher_logits = self.teacher(**inputs).logits
            weighted_loss = functional.cross_entropy(logits, labels, torch.tensor([1.0, 3.0]))
            return weighted_loss + functional.mse_loss(logits, teacher_logits)

    assert_trains_like_local(partial(bert_trainer, tmp_path, Distilling, examples=9, gradient_accumulation_steps=3))


def test_a_loss_function_with_the_users_optimizer_and_scheduler(tmp_path) -> None:
    def summed_loss(outputs, labels, num_items_in_batch):
        return functional.cross_entropy(outputs.logits, labels, reduction="sum") / num_items_in_batch

    def make_trainer():
        model = bert_model()
        optimizer = torch.optim.SGD(model.parameters(), 0.1, momentum=0.9)
        optimizers = optimizer, torch.optim.lr_scheduler.StepLR(optimizer, 1, 0.5)
        parts = {"model": model, "optimizers": optimizers, "compute_loss_func": summed_loss}
        return bert_trainer(tmp_path, parts=parts, gradient_accumulation_steps=2)

    assert_trains_like_local(make_trainer)


def test_a_stream_that_ends_before_max_steps(tmp_path) -> None:
    from transformers import Trainer, TrainingArguments

    class Stream(torch.utils.data.IterableDataset):
        def __iter__(self):
            return ({"input_ids": ids, "labels": ids} for ids in token_lists(6, longest=3))

    arguments = ARGUMENTS | {"max_steps": 5, "gradient_accumulation_steps": 2}
    assert_trains_like_local(
        lambda: Trainer(language_model(), TrainingArguments(str(tmp_path), **arguments), train_dataset=Stream())
    )


def test_settings_of_the_call_replace_the_trainers(tmp_path) -> None:
    changes = {"learning_rate": 0.03, "num_train_epochs": 3, "per_device_train_batch_size": 1, "warmup_steps": 2}
    prepared = assert_trains_like_local(
        partial(bert_trainer, tmp_path, max_steps=1, optim="adafactor"),
        partial(bert_trainer, tmp_path, gradient_accumulation_steps=2, **changes),
        lr=0.03,
        epochs=3,
        batch_size=2,
        gpus=2,
        warmup=2,
        optimizer="adamw",
    )
    assert prepared.order.ranks == 2
    assert prepared.trainer.trainer.args.max_steps == 1
