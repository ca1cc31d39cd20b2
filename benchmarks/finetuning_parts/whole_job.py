"""`job_of_trl` and `unverified_job_of_trl`: `cyxnode finetune` from command to adapter, against a plain TRL script.

Both train the same LoRA of SmolLM2-135M for three steps on three chats, in float32 on one thread. The ratio is that of
the CPU seconds for which a user waits if each party has its own machine: the buyer's, the worker's and the busiest
juror's. The nodes' download of the model counts, while TRL finds it in its cache. Starting the network does not count.
TRL runs before and after the jobs, and counts with its mean.

The network consists of real processes. Time spent waiting for it or for the chain is not included.
"""

from __future__ import annotations

import json
import tempfile
from pathlib import Path

from .metered_network import MODEL, cpu_seconds, metered_network

DATA = Path(__file__).with_name("three_chats.jsonl")
STEPS = 3


def measure() -> dict[str, float]:
    """Return the ratios with and without verification, and each party's CPU seconds."""
    from huggingface_hub import hf_hub_download

    hf_hub_download(MODEL, "model.safetensors")
    trl_s = cpu_seconds(["-m", __name__])
    verified = _job_seconds(nodes=4)
    unverified = _job_seconds(nodes=1)
    trl_s = (trl_s + cpu_seconds(["-m", __name__])) / 2
    return {
        "job_of_trl": sum(verified.values()) / trl_s,
        "unverified_job_of_trl": sum(unverified.values()) / trl_s,
        "trl_job_s": trl_s,
        **verified,
        "unverified_buyer_s": unverified["buyer_s"],
        "unverified_worker_s": unverified["worker_s"],
    }


def _job_seconds(nodes: int) -> dict[str, float]:
    with metered_network(nodes) as network:
        before = network.read()
        buyer_s = network.finetune(DATA, "--max-steps", str(STEPS), "--lr", "0.0002")
        seconds = network.read() - before
        worker_s = seconds.pop(network.node_that_logged("computed"))
    return {"buyer_s": buyer_s, "worker_s": worker_s, "juror_s": max(seconds.values(), default=0.0)}


def _train_with_trl(output: str) -> None:
    import torch
    from datasets import Dataset
    from peft import LoraConfig
    from trl import SFTConfig, SFTTrainer

    chats = [json.loads(line)["messages"] for line in DATA.read_text().splitlines()]
    config = SFTConfig(
        output,
        max_steps=STEPS,
        learning_rate=2e-4,
        lr_scheduler_type="constant",
        use_cpu=True,
        bf16=False,
        model_init_kwargs={"dtype": torch.float32},
        activation_checkpointing=False,
        padding_free=True,
        per_device_train_batch_size=4,
        max_length=None,
        save_strategy="no",
        report_to="none",
        disable_tqdm=True,
    )
    dataset = Dataset.from_list([{"prompt": chat[:-1], "completion": chat[-1:]} for chat in chats])
    lora = LoraConfig(r=8, lora_alpha=16, target_modules="all-linear", task_type="CAUSAL_LM")
    trainer = SFTTrainer(MODEL, config, train_dataset=dataset, peft_config=lora)
    trainer.train()
    trainer.save_model()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        _train_with_trl(folder)
