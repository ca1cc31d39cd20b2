"""The published figures of training speed and memory."""

from __future__ import annotations

from dataclasses import replace

from . import derived
from .formats import GB, PERCENT, POINTS, SECONDS, TIMES
from .markdown import Figure

WALL_TIME = Figure(
    "Wall-clock time of the README's fine-tuning, verified, from command to adapter, against TRL",
    "end_to_end",
    "wall_of_trl",
    TIMES,
    at_most=0.9,
)
UNVERIFIED_WALL_TIME = Figure(
    "Wall-clock time of the README's fine-tuning without a jury, against TRL",
    "end_to_end",
    "unverified_wall_of_trl",
    TIMES,
    at_most=0.75,
)
STEP_TIME = Figure(
    "CPU time of one training step of SmolLM2-135M, against TRL", "end_to_end", "step_of_trl", TIMES, at_most=0.65
)


def _offloading_rows(job: str, unverified: Figure) -> list[Figure]:
    """Return a figure of `small_cards.py`, the same with a jury, and the RAM of both. Each label begins with `job`."""
    key = unverified.path
    return [
        replace(unverified, label=f"{job}: {unverified.label}"),
        Figure(f"{job}: RAM", "finetuning", f"{key}_details/ram_gb", GB),
        Figure(f"{job}, with a jury: {unverified.label}", "finetuning", f"{key}_with_jury", unverified.template),
        Figure(f"{job}, with a jury: RAM", "finetuning", f"{key}_with_jury_details/ram_gb", GB),
    ]


QLORA_VRAM = Figure(
    "VRAM for a QLoRA of Llama 3.1 8B on 2 × 2,048 tokens, verification included (mock GPU)",
    "finetuning",
    "peak_gb_nf4",
    GB,
    at_most=11,
)

TABLES = {
    "finetuning time": [
        WALL_TIME,
        UNVERIFIED_WALL_TIME,
        Figure(
            "Wall-clock time of a verified rerun of three steps with another learning rate, against TRL",
            "end_to_end",
            "rerun_wall_of_trl",
            TIMES,
            at_most=0.6,
        ),
        Figure(
            "That rerun's time from the command to the worker's bid, against the first run's",
            "end_to_end",
            "rerun_preparation_of_first",
            TIMES,
            at_most=0.2,
        ),
        Figure(
            "Wall-clock time of a verified sweep of the README's job over four rates, against four runs of TRL",
            "end_to_end",
            "sweep_of_trl",
            TIMES,
            at_most=0.65,
        ),
        Figure(
            "A step of the README's job, against its matrix products with frozen weights alone",
            "end_to_end",
            "step_of_floor",
            TIMES,
            at_most=2,
        ),
        Figure("The trial of the README's job", "end_to_end", "trial_in_steps", "{:.1f} steps", at_most=4),
        Figure(
            "The claim of the README's job, from the last step to the adapter",
            "end_to_end",
            "claim_wall_in_steps",
            "{:.1f} steps",
            at_most=10,
        ),
        Figure(
            "CPU time of a verified three-step fine-tuning of SmolLM2-135M, from command to adapter, against TRL",
            "end_to_end",
            "job_of_trl",
            TIMES,
            at_most=2.5,
        ),
        Figure(
            "CPU time of an unverified three-step fine-tuning, against TRL",
            "end_to_end",
            "unverified_job_of_trl",
            TIMES,
            at_most=1.5,
        ),
        STEP_TIME,
        Figure(
            "CPU time of one step on a node that keeps to AVX2, against TRL", "end_to_end", "avx2_step_of_trl", TIMES
        ),
        Figure("Factor between the quoted and the real duration of the README's job", "quote", "factor", at_most=1.5),
        Figure("The worker's CPU time for one claim", "end_to_end", "claim_in_steps", "{:.1f} steps", at_most=10),
        Figure(
            "**Estimated** time of an 8B QLoRA pass on an RTX 4090, against PEFT",
            "end_to_end",
            "roofline_of_peft",
            TIMES,
            at_most=0.6,
        ),
        Figure(
            "**Estimated** time of an 8B QLoRA pass on an RTX 3060, against PEFT",
            "end_to_end",
            "roofline_of_peft_3060",
            TIMES,
        ),
        Figure(
            "**Estimated** time of an 8B QLoRA pass on an RTX 4090, against PEFT without checkpointing",
            "end_to_end",
            "roofline_of_peft_without_checkpointing",
            TIMES,
        ),
    ],
    "offloading": [
        *_offloading_rows("Llama 3.1 8B on 2,048 tokens", Figure("VRAM", "finetuning", "llama_8b_gb", GB, at_most=7)),
        *_offloading_rows(
            "Llama 3.1 8B in 11 GB of VRAM",
            Figure("longest context", "finetuning", "tokens_in_11_gb", "{:,} tokens", at_least=24_000),
        ),
        *_offloading_rows(
            "Qwen3-30B-A3B on 2,048 tokens", Figure("VRAM", "finetuning", "qwen_30b_moe_gb", GB, at_most=19)
        ),
        *_offloading_rows(
            "gpt-oss-20b in MXFP4 on 2,048 tokens", Figure("VRAM", "finetuning", "gpt_oss_20b_gb", GB, at_most=14.5)
        ),
    ],
    "script": [
        Figure(
            "A TRL script as a job, from command to files, against `python`",
            "scripts",
            "wall_of_local",
            TIMES,
            at_most=1.05,
        ),
        Figure("From the command to the script's first line of output", "scripts", "first_line_s", SECONDS, at_most=3),
        Figure(
            "From the command to the first line, for a project with a lock file after one edit",
            "scripts",
            "second_start_s",
            SECONDS,
            at_most=5,
        ),
        Figure(
            "Traffic after one edit in a folder of 500 MB, against its size",
            "scripts",
            "resent_of_folder",
            PERCENT,
            at_most=0.01,
        ),
        Figure(
            "Peak memory of the node or the buyer for a result of 5 GB",
            "scripts",
            "result_peak_gb",
            "{:.2f} GB",
            at_most=0.5,
        ),
    ],
    "vram": [
        QLORA_VRAM,
        Figure(
            "VRAM for a bf16 LoRA of Llama 3.1 8B on 2 × 2,048 tokens, verification included",
            "finetuning",
            "peak_gb_bf16",
            GB,
            at_most=22,
        ),
        Figure(
            "Peak against announced memory, the worst of six jobs",
            "finetuning",
            "peak_of_announced",
            TIMES,
            at_most=1.05,
        ),
    ],
    "data": [
        Figure("Upload, against the size of the file", "end_to_end", "upload_of_file", TIMES, at_most=1.5),
        Figure("Temporary files, against the size of the file", "end_to_end", "disk_of_file", TIMES, at_most=3),
        Figure("The buyer's peak memory", "end_to_end", "buyer_peak_gb", "{:.2f} GB", at_most=1),
        Figure(
            "Tokens per useful token, with packing", "finetuning", "tokens_per_useful_token", "{:.3f}", at_most=1.05
        ),
    ],
    "table": [
        Figure("A million clean rows, against pyarrow", "tables", "csv_of_pyarrow", TIMES, at_most=2.5),
        Figure("The same with amounts, decimal commas and dates", "tables", "displayed_of_pyarrow", TIMES, at_most=6),
        Figure("A workbook, against one pass of openpyxl", "tables", "workbook_of_openpyxl", TIMES, at_most=1.2),
        Figure("2,000 photos, against a loop with Pillow", "tables", "photos_of_pillow", TIMES, at_most=1),
    ],
    "training": [
        Figure("Training time of a CNN, against plain PyTorch", "training", "cnn float32/ratio", TIMES, at_most=1.05),
        Figure(
            "Training time of ResNet-18, against plain PyTorch",
            "training",
            "resnet18 float32/ratio",
            TIMES,
            at_most=1.05,
        ),
        Figure("Training time of a GPT, against plain PyTorch", "training", "gpt float32/ratio", TIMES, at_most=1.05),
        Figure(
            "Training time of a CNN with batches of 4, against plain PyTorch",
            "training",
            "cnn_batch4 float32/ratio",
            TIMES,
        ),
    ],
    "accelerator": [
        Figure(
            "Host synchronizations per step",
            "accelerator",
            "",
            "{:.2f}",
            derive=derived.largest("syncs_per_step"),
            at_most=0.1,
        ),
        Figure(
            "Bytes copied to the host per step",
            "accelerator",
            "",
            "{:,.0f} B",
            derive=derived.largest("bytes_to_host_per_step"),
            at_most=1_000,
        ),
        Figure(
            "Kernel launches, against a plain loop",
            "accelerator",
            "",
            TIMES,
            derive=derived.largest("launch_ratio"),
            at_most=1.15,
        ),
        Figure(
            "Kernel launches of a SmolLM2-135M LoRA step, against PEFT",
            "finetuning",
            "launches_of_plain",
            "{:.3f} times",
            at_most=0.05,
        ),
        Figure(
            "Kernel launches per layer of Qwen3-30B-A3B on 2,048 tokens, against Qwen3-8B",
            "finetuning",
            "moe_launches_of_dense",
            TIMES,
            at_most=3,
        ),
    ],
    "distributed": [
        Figure(
            "Accuracy lost with `nodes=4`: `digits.py`",
            "diloco",
            "digits",
            POINTS,
            derive=derived.accuracy_loss,
            at_most=1,
        ),
        Figure(
            "Accuracy lost with `nodes=4`: a small MLP that has not converged",
            "diloco",
            "mlp",
            POINTS,
            derive=derived.accuracy_loss,
            at_most=1,
        ),
        Figure(
            "Throughput of two ranks against DDP: a short ResNet-18 job",
            "ranks_short",
            "resnet18/ratio",
            TIMES,
            at_least=0.9,
        ),
    ],
}
