"""`time_of_trl`: the CPU time of a worker's epoch, hashing and checkpoints included, over that of TRL's `SFTTrainer`.

Both train the same LoRA of a random Llama on the same conversations, in float32 on one thread, so they have the same
useful tokens. TRL runs in each of TRL_SETTINGS, and its fastest counts, by the time within its steps alone. All take
turns, and each counts with its best round. Needs `trl`, which the product does not.

    PYTHONPATH=benchmarks .venv/bin/python -m finetuning_parts.trl_time
"""

from __future__ import annotations

import json
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import redirect_stdout
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray

from cyxnode.executor.data.columns import Columns
from cyxnode.executor.steps.computation import Computation
from cyxnode.executor.steps.order import CheckedOrder, check_order
from cyxnode.executor.steps.trainer import Trainer
from cyxnode.prepare.jobs.job import prepare
from cyxnode.prepare.spec import FinetuneSpec
from cyxnode.prepare.spec.finetune import CLIP, LEARNING_RATE, RANK

from .chats import conversations, long_tailed

CONVERSATIONS = 48
MEDIAN = 100
LONGEST = 512
VOCABULARY = 8_192
WIDTH = 512
LAYERS = 4
ROUNDS = 2
CHECKPOINT_BYTES = 1 << 28
AVAILABLE_BYTES = 4 << 30
"""Enough memory that the worker need not recompute activations."""
TRL_SETTINGS: dict[str, dict[str, Any]] = {
    "packed": {"packing": True, "per_device_train_batch_size": 1},
    "padding-free": {"padding_free": True, "per_device_train_batch_size": 4, "max_length": None},
    "grouped by length": {"train_sampling_strategy": "group_by_length", "per_device_train_batch_size": 4},
}
"""TRL's ways to avoid padding. All run without activation checkpointing, which is its default and slower."""


def ms_per_useful_token(rounds: int = ROUNDS) -> dict[str, float]:
    """Return the CPU milliseconds per useful token for "cyxnode" and for each of TRL_SETTINGS."""
    from cyxnode.prepare.finetuning.lora import lora_job

    lengths = long_tailed(CONVERSATIONS, MEDIAN, LONGEST)
    threads = torch.get_num_threads()
    data = conversations(lengths, VOCABULARY)
    torch.set_num_threads(1)
    try:
        with tempfile.TemporaryDirectory() as name, redirect_stdout(sys.stderr):
            folder = _saved_model(Path(name))
            prepared = prepare(lora_job(folder, dict(data), FinetuneSpec(), {"epochs": 1})[0])
            runs: dict[str, Callable[[], float]] = {
                "cyxnode": partial(_worker_seconds, check_order(prepared.order, prepared.blobs))
            }
            runs |= {
                name: partial(_trl_seconds, folder, data, lengths, settings) for name, settings in TRL_SETTINGS.items()
            }
            best = np.min([[run() for run in runs.values()] for _ in range(rounds)], axis=0)
    finally:
        torch.set_num_threads(threads)
    return dict(zip(runs, (1_000 * best / lengths.sum()).tolist(), strict=True))


def _saved_model(folder: Path) -> Path:
    from tokenizers import Tokenizer, models
    from transformers import AutoModelForCausalLM, LlamaConfig, PreTrainedTokenizerFast

    words = Tokenizer(models.WordLevel({"<end>": 0}, "<end>"))
    tokenizer: Any = PreTrainedTokenizerFast
    tokenizer(tokenizer_object=words, pad_token="<end>", eos_token="<end>").save_pretrained(folder)
    config = LlamaConfig(
        vocab_size=VOCABULARY,
        hidden_size=WIDTH,
        intermediate_size=WIDTH * 11 // 4,
        num_hidden_layers=LAYERS,
        num_attention_heads=8,
        num_key_value_heads=2,
    )
    torch.manual_seed(0)
    AutoModelForCausalLM.from_config(config).save_pretrained(folder)
    return folder


def _worker_seconds(checked: CheckedOrder) -> float:
    trainer = Trainer(Computation(checked, torch.device("cpu"), AVAILABLE_BYTES), bytes_max=CHECKPOINT_BYTES)
    start_s = time.process_time()
    training = trainer.train()
    try:
        while True:
            next(training)
    except StopIteration as stop:
        assert stop.value.step == checked.order.steps, stop.value.reason
    return time.process_time() - start_s


def _trl_seconds(folder: Path, data: Columns, lengths: NDArray[np.int64], settings: dict[str, Any]) -> float:
    from datasets import Dataset
    from peft import LoraConfig
    from transformers import TrainerCallback
    from trl import SFTConfig, SFTTrainer

    ticks = []

    class Clock(TrainerCallback):
        def on_step_begin(self, *_: Any, **__: Any) -> None:
            ticks.append(-time.process_time())

        def on_step_end(self, *_: Any, **__: Any) -> None:
            ticks.append(time.process_time())

    common = {
        "learning_rate": LEARNING_RATE,
        "max_grad_norm": CLIP,
        "num_train_epochs": 1,
        "max_length": LONGEST,
        "use_cpu": True,
        "bf16": False,
        "activation_checkpointing": False,
        "save_strategy": "no",
        "logging_strategy": "no",
        "report_to": "none",
        "disable_tqdm": True,
    }
    rows = [{name: data[name][row, :length].tolist() for name in data} for row, length in enumerate(lengths)]
    SFTTrainer(
        str(folder),
        SFTConfig(str(folder / "trl"), **common | settings),
        train_dataset=Dataset.from_list(rows),
        peft_config=LoraConfig(r=RANK, lora_alpha=2 * RANK, target_modules="all-linear", task_type="CAUSAL_LM"),
        callbacks=[Clock()],
    ).train()
    return sum(ticks)


if __name__ == "__main__":
    print(json.dumps(ms_per_useful_token()))
