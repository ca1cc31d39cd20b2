"""The published figures of training speed and memory."""

from __future__ import annotations

from . import derived
from .formats import GB, PERCENT, POINTS, SECONDS, TIMES
from .markdown import Figure

WALL_TIME = Figure("The README's job", "end_to_end", "wall_of_trl", TIMES, at_most=0.6)
UNVERIFIED_WALL_TIME = Figure(
    "The README's job without a jury", "end_to_end", "unverified_wall_of_trl", TIMES, at_most=0.75
)
SHORT_WALL_TIME = Figure("A job of only three steps", "end_to_end", "short_finetune_of_trl", TIMES, at_most=0.7)

TABLES = {
    "finetuning time": [
        WALL_TIME,
        UNVERIFIED_WALL_TIME,
        SHORT_WALL_TIME,
        Figure(
            "A rerun of three steps with another learning rate",
            "end_to_end",
            "rerun_wall_of_trl",
            TIMES,
            at_most=0.6,
        ),
        Figure(
            "A sweep over four learning rates, against four runs",
            "end_to_end",
            "sweep_of_trl",
            TIMES,
            at_most=0.65,
        ),
        Figure("Factor between the quoted and the real duration", "quote", "factor", at_most=1.3),
        Figure(
            "An 8B QLoRA on an RTX 4090, **estimated** against PEFT",
            "end_to_end",
            "roofline_of_peft",
            TIMES,
            at_most=0.6,
        ),
    ],
    "vram": [
        Figure("Llama 3.1 8B in NF4", "finetuning", "peak_gb_nf4", GB, at_most=11),
        Figure(
            "Llama 3.1 8B in bf16",
            "finetuning",
            "peak_gb_bf16",
            GB,
            at_most=22,
        ),
        Figure("Llama 3.1 8B in NF4, with offloading", "finetuning", "llama_8b_gb_with_jury", GB),
        Figure("RAM for that offloading", "finetuning", "llama_8b_gb_with_jury_details/ram_gb", GB),
        Figure("Qwen3-30B-A3B in NF4, with offloading", "finetuning", "qwen_30b_moe_gb_with_jury", GB),
        Figure("gpt-oss-20b in MXFP4, with offloading", "finetuning", "gpt_oss_20b_gb_with_jury", GB),
    ],
    "table": [
        Figure("A million clean rows, against pyarrow", "tables", "csv_of_pyarrow", TIMES, at_most=2.5),
        Figure("The same with amounts, decimal commas and dates", "tables", "displayed_of_pyarrow", TIMES, at_most=6),
        Figure("A workbook, against one pass of openpyxl", "tables", "workbook_of_openpyxl", TIMES, at_most=1.2),
        Figure("2,000 photos, against a loop with Pillow", "tables", "photos_of_pillow", TIMES, at_most=1),
    ],
    "command": [
        Figure(
            "A dry run on 50,000 chats, against `datasets.map`", "features", "chats_of_datasets", TIMES, at_most=0.8
        ),
        Figure("Training an MLP on 200,000 rows, against PyTorch", "features", "train_of_torch", TIMES, at_most=1.1),
        Figure("Predicting 200,000 rows, against PyTorch", "features", "predict_of_torch", TIMES, at_most=1.3),
        Figure("Exporting a 135M or 1B model, against PEFT", "features", "export_of_peft", TIMES, at_most=0.7),
        Figure("Simulating 200 peers, against real time", "features", "simulation_of_real_time", TIMES, at_most=0.3),
        Figure("The slowest view, such as `market nodes`", "features", "slowest_view_s", SECONDS, at_most=1.5),
    ],
    "training": [
        Figure("A CNN", "training", "cnn float32/ratio", TIMES, at_most=1.05),
        Figure(
            "ResNet-18",
            "training",
            "resnet18 float32/ratio",
            TIMES,
            at_most=1.05,
        ),
        Figure("A GPT", "training", "gpt float32/ratio", TIMES, at_most=1.05),
        Figure(
            "A CNN with batches of 4",
            "training",
            "cnn_batch4 float32/ratio",
            TIMES,
        ),
    ],
    "distributed": [
        Figure(
            "Accuracy lost by `digits.py`",
            "diloco",
            "digits",
            POINTS,
            derive=derived.accuracy_loss,
            at_most=1,
        ),
        Figure(
            "Accuracy lost by an MLP that has not converged",
            "diloco",
            "mlp",
            POINTS,
            derive=derived.accuracy_loss,
            at_most=1,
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
            "Start with 50,000 small files, against copying them with `tar`",
            "scripts",
            "many_files_of_tar",
            TIMES,
            at_most=3,
        ),
        Figure("A script that prints 100 MB, against `python`", "scripts", "log_of_local", TIMES, at_most=2),
    ],
}

OTHER_TARGETS = [
    Figure("CPU time of a fine-tuning of three steps, against TRL", "end_to_end", "job_of_trl", TIMES, at_most=2.5),
    Figure(
        "That rerun's time from the command to the worker's bid, against the first run's",
        "end_to_end",
        "rerun_preparation_of_first",
        TIMES,
        at_most=0.2,
    ),
    Figure(
        "A step of the README's job, against its matrix products with frozen weights alone",
        "end_to_end",
        "step_of_floor",
        TIMES,
        at_most=2,
    ),
    Figure("The worker's trial before the README's job", "end_to_end", "trial_in_steps", "{:.1f} steps", at_most=4),
    Figure(
        "The claim of the README's job, from the last step to the adapter",
        "end_to_end",
        "claim_wall_in_steps",
        "{:.1f} steps",
        at_most=10,
    ),
    Figure(
        "CPU time of an unverified three-step fine-tuning, against TRL",
        "end_to_end",
        "unverified_job_of_trl",
        TIMES,
        at_most=1.5,
    ),
    Figure(
        "CPU time of one training step of SmolLM2-135M, against TRL", "end_to_end", "step_of_trl", TIMES, at_most=0.65
    ),
    Figure("The worker's CPU time for one claim", "end_to_end", "claim_in_steps", "{:.1f} steps", at_most=10),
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
    Figure(
        "Peak against announced memory, the worst of six jobs",
        "finetuning",
        "peak_of_announced",
        TIMES,
        at_most=1.05,
    ),
    Figure("Upload of 100,000 chats, against their file", "end_to_end", "upload_of_file", TIMES, at_most=1.5),
    Figure("Temporary files for 100,000 chats, against their file", "end_to_end", "disk_of_file", TIMES, at_most=3),
    Figure("The buyer's peak memory for 100,000 chats", "end_to_end", "buyer_peak_gb", "{:.2f} GB", at_most=1),
    Figure("Tokens per useful token, with packing", "finetuning", "tokens_per_useful_token", "{:.3f}", at_most=1.05),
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
    Figure(
        "Throughput of two ranks against DDP: a short ResNet-18 job",
        "ranks_short",
        "resnet18/ratio",
        TIMES,
        at_least=0.9,
    ),
    Figure("VRAM of Llama 3.1 8B with offloading, without a jury", "finetuning", "llama_8b_gb", GB, at_most=7),
    Figure(
        "Longest context of Llama 3.1 8B in 11 GB, without a jury",
        "finetuning",
        "tokens_in_11_gb",
        "{:,} tokens",
        at_least=24_000,
    ),
    Figure("VRAM of Qwen3-30B-A3B with offloading, without a jury", "finetuning", "qwen_30b_moe_gb", GB, at_most=19),
    Figure("VRAM of gpt-oss-20b with offloading, without a jury", "finetuning", "gpt_oss_20b_gb", GB, at_most=14.5),
]
