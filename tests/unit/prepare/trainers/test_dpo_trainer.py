"""A job made from TRL's `DPOTrainer` trains as TRL does, or is refused."""

from __future__ import annotations

import pytest
import torch
from peft import LoraConfig, PromptTuningConfig, get_peft_model

from cyxnode.prepare.trainers.settings import trainer_settings
from cyxnode.protocol.errors import LocalError
from support.training.trainer_jobs import assert_trains_like_local, dpo_trainer, language_model

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:.*also trained on")]


def lora(**changes):
    return LoraConfig(r=2, task_type="CAUSAL_LM", **changes)


def test_a_lora_gets_the_weights_and_the_validation_loss_of_a_local_run(tmp_path) -> None:
    arguments = {"gradient_accumulation_steps": 2, "eval_strategy": "epoch", "per_device_eval_batch_size": 3}
    arguments |= {"loss_type": ["sigmoid", "sft"], "loss_weights": [1.0, 0.2], "beta": 0.5}
    assert_trains_like_local(lambda: dpo_trainer(tmp_path, {"peft_config": lora()}, **arguments))


def test_prompt_tuning_gets_the_weights_of_a_local_run(tmp_path) -> None:
    def make_trainer():
        adapter = PromptTuningConfig(task_type="CAUSAL_LM", num_virtual_tokens=4)
        return dpo_trainer(tmp_path, {"peft_config": adapter})

    assert_trains_like_local(make_trainer)


@pytest.mark.parametrize(
    ("loss_type", "has_adapter"), [("hinge", False), ("ipo", True), ("robust", True), ("sigmoid_norm", False)]
)
def test_a_loss_is_trls_once_the_model_has_left_its_reference(tmp_path, loss_type, has_adapter) -> None:
    parts = {"ref_model": language_model()}
    if has_adapter:
        parts = {"model": get_peft_model(language_model(), lora(init_lora_weights=False))}
    trainer = dpo_trainer(tmp_path, parts, loss_type=loss_type, label_smoothing=0.2, per_device_train_batch_size=6)
    settings = trainer_settings(trainer, {})
    for weight in trainer.model.parameters():
        weight.data *= 1 + weight.requires_grad
    batch = {name: torch.tensor(column) for name, column in settings["data"].train.columns.items()}
    expected = trainer.compute_loss(trainer.model, trainer.data_collator(list(trainer.train_dataset)))
    torch.testing.assert_close(settings["loss"](trainer.model, batch)["loss"], expected, rtol=1e-4, atol=0)


@pytest.mark.parametrize(
    ("name", "value"), [("loss_type", "aot"), ("ld_alpha", 0.0), ("use_weighting", True), ("sync_ref_model", True)]
)
def test_a_setting_that_nodes_cannot_apply_is_refused(tmp_path, name, value) -> None:
    with pytest.raises(LocalError) as refusal:
        trainer_settings(dpo_trainer(tmp_path, {"ref_model": language_model()}, **{name: value}), {})
    assert refusal.value.field == name


def test_an_error_that_a_margin_of_zero_hides_is_found(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr("cyxnode.prepare.trainers.dpo._pair_losses", lambda _, __, margins: 0.693147 - margins / 2)
    with pytest.raises(LocalError, match="cannot reproduce"):
        trainer_settings(dpo_trainer(tmp_path, {"peft_config": lora()}, beta=1.0), {})
