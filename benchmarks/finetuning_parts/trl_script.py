"""The README's fine-tuning as a TRL script that imports nothing of cyxnode. Its arguments are MODEL DATA OUTPUT."""

from __future__ import annotations

import json
import sys
from pathlib import Path


def train(model: str, data: str, output: str) -> None:
    """Train a LoRA with the defaults of `cyxnode finetune`, and save it."""
    import torch
    from datasets import Dataset
    from peft import LoraConfig
    from trl import SFTConfig, SFTTrainer

    chats = [json.loads(line)["messages"] for line in Path(data).read_text().splitlines()]
    config = SFTConfig(
        output,
        num_train_epochs=3,
        learning_rate=2e-4,
        lr_scheduler_type="constant",
        use_cpu=True,
        bf16=False,
        model_init_kwargs={"dtype": torch.float32},
        activation_checkpointing=False,
        per_device_train_batch_size=4,
        save_strategy="no",
        report_to="none",
        disable_tqdm=True,
    )
    dataset = Dataset.from_list([{"prompt": chat[:-1], "completion": chat[-1:]} for chat in chats])
    lora = LoraConfig(r=8, lora_alpha=16, target_modules="all-linear", task_type="CAUSAL_LM")
    trainer = SFTTrainer(model, config, train_dataset=dataset, peft_config=lora)
    trainer.train()
    trainer.save_model()


if __name__ == "__main__":
    train(*sys.argv[1:])
