"""`step_of_trl`: the CPU time of a worker's steps on SmolLM2-135M, hashing and checkpoints included, over TRL's.

Both get the same batches of about 512 tokens, TRL without our padding, in float32 on one thread. The worker has its own
environment variables, and like TRL the CPU's fastest instruction set. `avx2_step_of_trl` is for a second worker, which
keeps to AVX2. The processes take turns after each step, and the first step does not count.

The figure is the mean of six steps. The worker computes the loss only for labelled tokens, and TRL's `SFTTrainer` also
computes entropy and accuracy.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import torch

from cyxnode.client.requester.packed import read_packed
from cyxnode.common.files import read_or_map
from cyxnode.executor.device.description import CPU
from cyxnode.executor.device.determinism import CpuSettings, choose_instructions, pin_torch
from cyxnode.executor.steps.batches import TrainingBatches
from cyxnode.executor.steps.computation import Computation, StepGradient
from cyxnode.executor.steps.order import CheckedOrder, check_order
from cyxnode.executor.steps.trainer import Trainer

from .chats import write_arithmetic_chats
from .metered_network import ENVIRONMENT, MODEL, cpu_seconds

STEPS = 6
_TURN = "CPU seconds:"


def measure() -> dict[str, float]:
    """Return the CPU seconds of a step for each worker and for TRL, and their ratios."""
    sides = {
        "worker": CpuSettings(choose_instructions("auto")).environment,
        "avx2_worker": CpuSettings("avx2").environment,
        "trl": {},
    }
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        data = write_arithmetic_chats(Path(folder, "chats.jsonl"), 64)
        order = f"{folder}/job.order"
        cpu_seconds(["-m", "cyxnode.cli.main", "finetune", MODEL, str(data), "--pack", order, "--home", folder])
        processes = {}
        for name, variables in sides.items():
            command = [sys.executable, "-P", "-m", __name__, name, order]
            environment = os.environ | ENVIRONMENT | variables
            process = subprocess.Popen(
                command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
            )
            processes[name] = stack.enter_context(process)
        turns = [{name: _take_turn(process) for name, process in processes.items()} for _ in range(STEPS + 2)]
    seconds = {f"{name}_step_s": (turns[-1][name] - turns[1][name]) / STEPS for name in processes}
    return {
        "step_of_trl": seconds["worker_step_s"] / seconds["trl_step_s"],
        "avx2_step_of_trl": seconds["avx2_worker_step_s"] / seconds["trl_step_s"],
        **seconds,
    }


def _take_turn(process: subprocess.Popen[str]) -> float:
    """Let a process run until its next step begins, and return its CPU time so far."""
    print(file=process.stdin, flush=True)
    return next(float(line.removeprefix(_TURN)) for line in process.stdout or () if line.startswith(_TURN))


def _wait_for_turn() -> None:
    print(_TURN, time.process_time(), flush=True)
    if not sys.stdin.readline():
        os._exit(0)


def _train_as_worker(checked: CheckedOrder) -> None:
    class TakingTurns(Computation):
        def attempt(self, *args: Any) -> StepGradient:
            _wait_for_turn()
            return super().attempt(*args)

    pin_torch()
    list(Trainer(TakingTurns(checked, CPU, 8 << 30), bytes_max=1 << 30).train())


def _train_with_trl(checked: CheckedOrder, output: Path) -> None:
    from datasets import Dataset
    from peft import LoraConfig
    from transformers import TrainerCallback
    from trl import SFTConfig, SFTTrainer

    class TakingTurns(TrainerCallback):
        def on_step_begin(self, *_: Any, **__: Any) -> None:
            _wait_for_turn()

    def batch_of(rows: list[dict[str, list[int]]]) -> dict[str, torch.Tensor]:
        batch = batches.get(rows[0]["input_ids"][0])
        is_token = batch["input_ids"][0] != 0
        return {name: column[:, is_token] for name, column in batch.items()}

    batches = TrainingBatches(checked, CPU)
    config = SFTConfig(
        str(output),
        use_cpu=True,
        bf16=False,
        model_init_kwargs={"dtype": torch.float32},
        activation_checkpointing=False,
        per_device_train_batch_size=1,
        train_sampling_strategy="sequential",
        dataset_kwargs={"skip_prepare_dataset": True},
        report_to="none",
        save_strategy="no",
        disable_tqdm=True,
    )
    steps = Dataset.from_dict({"input_ids": [[step] for step in range(STEPS + 2)]})
    lora = LoraConfig(r=8, lora_alpha=16, target_modules="all-linear", task_type="CAUSAL_LM")
    SFTTrainer(MODEL, config, batch_of, steps, peft_config=lora, callbacks=[TakingTurns()]).train()


def _main(name: str, path: Path) -> None:
    from huggingface_hub import hf_hub_download

    sys.stdin.readline()
    job = read_packed(path)
    weights = read_or_map(Path(hf_hub_download(MODEL, "model.safetensors")))
    checked = check_order(job.order, {**job.blobs, job.order.hub_files[0].cid: weights})
    if name == "trl":
        _train_with_trl(checked, path.parent)
    else:
        _train_as_worker(checked)


if __name__ == "__main__":
    _main(sys.argv[1], Path(sys.argv[2]))
