"""The README's fine-tuning as a TRL script that imports nothing of cyxnode."""

from __future__ import annotations

import argparse
import json
from pathlib import Path


def train(model: str, data: str, output: str, rate: float, steps: int, validation: str | None) -> None:
    """Train a LoRA with the defaults of `cyxnode finetune`, and save it."""
    import torch
    from datasets import Dataset
    from peft import LoraConfig
    from trl import SFTConfig, SFTTrainer

    def dataset_of(path: str) -> Dataset:
        chats = [json.loads(line)["messages"] for line in Path(path).read_text().splitlines()]
        return Dataset.from_list([{"prompt": chat[:-1], "completion": chat[-1:]} for chat in chats])

    config = SFTConfig(
        output,
        num_train_epochs=3,
        max_steps=steps,
        learning_rate=rate,
        lr_scheduler_type="constant",
        use_cpu=True,
        bf16=False,
        model_init_kwargs={"dtype": torch.float32},
        activation_checkpointing=False,
        per_device_train_batch_size=4,
        eval_strategy="epoch" if validation else "no",
        save_strategy="no",
        report_to="none",
        disable_tqdm=True,
    )
    validation_set = dataset_of(validation) if validation else None
    lora = LoraConfig(r=8, lora_alpha=16, target_modules="all-linear", task_type="CAUSAL_LM")
    trainer = SFTTrainer(model, config, train_dataset=dataset_of(data), eval_dataset=validation_set, peft_config=lora)
    trainer.train()
    trainer.save_model()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    for name in ("model", "data", "output"):
        parser.add_argument(name)
    parser.add_argument("--rate", type=float, default=2e-4)
    parser.add_argument("--steps", type=int, default=-1)
    parser.add_argument("--validation")
    train(**vars(parser.parse_args()))
