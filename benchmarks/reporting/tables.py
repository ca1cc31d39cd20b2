"""Lists the published figures. `scripts/write_docs.py` writes their tables into the README and docs/figures.md."""

from __future__ import annotations

from functools import partial

from . import derived
from .markdown import Figure, audit_table, count_table, figure_table, run_tables

TIMES = "{:.2f} times"
PERCENT = "{:.1%}"
SECONDS = "{:.1f} s"
POINTS = "{:.1f} points"
GB = "{:.1f} GB"

ACTIVE_SHARES = "lowest share of active entries, at 1 and 10 times the rate"
CAUGHT_ON_SLICES = derived.count_of("found_sliced", "of")
CAUGHT_ON_STATES = derived.count_of("found_whole", "of")

WALL_TIME = Figure(
    "Wall-clock time of the README's fine-tuning, verified, from command to adapter, against TRL",
    "end_to_end",
    "wall_of_trl",
    TIMES,
    at_most=1.05,
)
UNVERIFIED_WALL_TIME = Figure("The same job without a jury", "end_to_end", "unverified_wall_of_trl", TIMES, at_most=0.8)
STEP_TIME = Figure(
    "CPU time of one training step of SmolLM2-135M, against TRL", "end_to_end", "step_of_trl", TIMES, at_most=0.65
)


def _offloading_rows(unverified: Figure) -> list[Figure]:
    """Return a figure of `small_cards.py`, the same with a jury, and the RAM of both."""
    key = unverified.path
    return [
        unverified,
        Figure("Its RAM", "finetuning", f"{key}_details/ram_gb", GB),
        Figure("The same with a jury", "finetuning", f"{key}_with_jury", unverified.template),
        Figure("Its RAM with a jury", "finetuning", f"{key}_with_jury_details/ram_gb", GB),
    ]


QLORA_VRAM = Figure(
    "VRAM for a QLoRA of Llama 3.1 8B on 2 × 2,048 tokens, verification included (mock GPU)",
    "finetuning",
    "peak_gb_nf4",
    GB,
    at_most=11,
)
JURORS_SHARE = Figure(
    "Jurors' share of the price of a 30-minute 8B LoRA job (simulated)",
    "fees",
    "lora-8b/jurors_share",
    PERCENT,
    at_most=0.06,
)
VERIFICATION_SHARE = Figure(
    "Whole cost of verifying that job, with the worker's own checks",
    "fees",
    "lora-8b/verification_share",
    PERCENT,
    at_most=0.06,
)
OVERHEAD = Figure(
    "Median overhead of a small job with imitated Solana confirmation delays",
    "public_endpoint_endpoint-commitment",
    "overhead_alone_ms/median",
    SECONDS,
    derive=derived.seconds,
)
RATE_LIMITED_OVERHEAD = Figure(
    "Median overhead when five nodes and four buyers share the rate limit of an imitated public endpoint",
    "public_endpoint",
    "overhead_together_ms/median",
    SECONDS,
    derive=derived.seconds,
)

TABLES = {
    "headline": [
        WALL_TIME,
        UNVERIFIED_WALL_TIME,
        STEP_TIME,
        Figure(
            "Training time against plain PyTorch, the worst of CNN, ResNet-18 and GPT",
            "training",
            "",
            TIMES,
            derive=derived.worst_training_ratio,
            at_most=1.05,
        ),
        QLORA_VRAM,
        JURORS_SHARE,
        VERIFICATION_SHARE,
        OVERHEAD,
        RATE_LIMITED_OVERHEAD,
    ],
    "finetuning time": [
        WALL_TIME,
        UNVERIFIED_WALL_TIME,
        Figure(
            "CPU time of a verified three-step fine-tuning of SmolLM2-135M, from command to adapter, against TRL",
            "end_to_end",
            "job_of_trl",
            TIMES,
            at_most=2.5,
        ),
        Figure(
            "The same job with one provider, and so without verification",
            "end_to_end",
            "unverified_job_of_trl",
            TIMES,
            at_most=1.5,
        ),
        STEP_TIME,
        Figure("Factor between the quoted and the real duration of the README's job", "quote", "factor", at_most=1.5),
        Figure("The worker's CPU time for one claim", "end_to_end", "claim_in_steps", "{:.1f} steps", at_most=10),
        Figure(
            "**Estimated** time of an 8B QLoRA pass on an RTX 4090, against PEFT",
            "end_to_end",
            "roofline_of_peft",
            TIMES,
            at_most=0.6,
        ),
        Figure("The same **estimate** for an RTX 3060", "end_to_end", "roofline_of_peft_3060", TIMES),
        Figure(
            "The **estimate** for an RTX 4090, against PEFT without checkpointing",
            "end_to_end",
            "roofline_of_peft_without_checkpointing",
            TIMES,
        ),
    ],
    "offloading": [
        *_offloading_rows(Figure("VRAM for Llama 3.1 8B on 2,048 tokens", "finetuning", "llama_8b_gb", GB, at_most=7)),
        *_offloading_rows(
            Figure("Tokens of Llama 3.1 8B in 11 GB", "finetuning", "tokens_in_11_gb", "{:,}", at_least=24_000)
        ),
        *_offloading_rows(
            Figure("VRAM for Qwen3-30B-A3B on 2,048 tokens", "finetuning", "qwen_30b_moe_gb", GB, at_most=19)
        ),
        *_offloading_rows(
            Figure("VRAM for gpt-oss-20b on 2,048 tokens", "finetuning", "gpt_oss_20b_gb", GB, at_most=14.5)
        ),
    ],
    "vram": [
        QLORA_VRAM,
        Figure("The same job with bf16 weights", "finetuning", "peak_gb_bf16", GB, at_most=22),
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
        Figure(
            "Tokens per useful token, with `batch_size=4`",
            "finetuning",
            "tokens_per_useful_token_batch_size_4",
            "{:.3f}",
        ),
    ],
    "training": [
        Figure("CNN", "training", "cnn float32/ratio", TIMES, at_most=1.05),
        Figure("ResNet-18", "training", "resnet18 float32/ratio", TIMES, at_most=1.05),
        Figure("GPT", "training", "gpt float32/ratio", TIMES, at_most=1.05),
        Figure("CNN with batches of 4", "training", "cnn_batch4 float32/ratio", TIMES),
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
            "Accuracy lost with `nodes=4`: the README's MLP, which has not converged",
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
    "verification cost": [
        JURORS_SHARE,
        VERIFICATION_SHARE,
        Figure("Whole cost of verifying a 1B LoRA job", "fees", "lora-1b/verification_share", PERCENT, at_most=0.06),
        Figure("Whole cost of verifying a GPT-2 job", "fees", "gpt2/verification_share", PERCENT, at_most=0.06),
        Figure("Whole cost of verifying a ResNet-50 job", "fees", "resnet50/verification_share", PERCENT, at_most=0.06),
        Figure("A juror's download with AdamW", "slices", "download/adamw", "{:.2f} states", at_most=3),
        Figure("A juror's download with SGD", "slices", "download/sgd", "{:.2f} states", at_most=3),
        Figure(
            "Solana fees of a job with one instalment", "program", "whole_job_lamports", "{:,} lamports", at_most=50_000
        ),
    ],
    "full precision": [
        Figure(
            "Honest steps that do not pass",
            "step_limits_unseen",
            "honest",
            derive=derived.steps_with("slashed", "grey", "not judged"),
            at_most=0,
        ),
        Figure(
            "Steps that pass with work left out, or in TF32, fp8 or int8",
            "step_limits_unseen",
            "cheats",
            derive=derived.steps_with("passed"),
            at_most=0,
        ),
        Figure(
            "Largest error of an honest step, against its limit",
            "step_limits_unseen",
            "honest",
            TIMES,
            derive=derived.largest("largest share of the limit"),
            at_most=1,
        ),
        Figure(
            "Smallest error of a cheated step, against its limit",
            "step_limits_unseen",
            "cheats",
            TIMES,
            derive=derived.smallest("least share of the limit"),
            at_least=1,
        ),
        Figure(
            "Largest error of an honest optimizer update",
            "step_limits_unseen",
            "largest error of an update, in roundings",
            "{:.1f} roundings",
            at_most=8,
        ),
        Figure(
            "Fewest active gradient entries, as a share of the first step's",
            "step_limits_unseen",
            ACTIVE_SHARES,
            PERCENT,
            derive=derived.lowest_active_share,
            at_least=0.125,
        ),
        Figure(
            "The same share in the calibration jobs",
            "step_limits_calibration",
            ACTIVE_SHARES,
            PERCENT,
            derive=derived.lowest_active_share,
            at_least=0.125,
        ),
        Figure("Share of a ResNet-50's gradient that rounding decides", "edges", "ResNet-50/decided", "{:.2%}"),
        Figure(
            "The same share with the worker's activation masks", "edges", "ResNet-50/settled", "{:.2%}", at_most=0.02
        ),
    ],
    "half precision": [
        Figure(
            "Honest steps that are rejected",
            "precision_unseen",
            "steps/honest by family",
            derive=derived.steps_with("slashed"),
            at_most=0,
        ),
        Figure(
            "Honest steps that are inconclusive",
            "precision_unseen",
            "steps/honest by family",
            derive=derived.steps_with("grey", "not judged"),
            at_most=0,
        ),
        Figure(
            "Steps that pass with work left out",
            "precision_unseen",
            "steps/cheats",
            derive=derived.passed_with_skipped_work,
            at_most=0,
        ),
        Figure(
            "Steps that pass in fp8", "precision_unseen", "steps/cheats/fp8", derive=derived.passed_steps, at_most=0
        ),
        Figure(
            "Steps that pass in int8", "precision_unseen", "steps/cheats/int8", derive=derived.passed_steps, at_most=0
        ),
        Figure(
            "Prediction batches that pass in int8",
            "precision_unseen",
            "batches/cheats/int8",
            derive=derived.passed_steps,
            at_most=0,
        ),
    ],
    "backdoor": [
        Figure(
            "Caught on slices: 4 weights changed in one step",
            "slices",
            "backdoor/4 weights, in one step",
            derive=CAUGHT_ON_SLICES,
        ),
        Figure(
            "Caught on slices: 4 weights changed in every step",
            "slices",
            "backdoor/4 weights, in every step",
            derive=CAUGHT_ON_SLICES,
        ),
        Figure(
            "Caught on slices: 32 weights changed in every step",
            "slices",
            "backdoor/32 weights, in every step",
            derive=CAUGHT_ON_SLICES,
        ),
        Figure(
            "Caught on slices: 256 weights changed in every step",
            "slices",
            "backdoor/256 weights, in every step",
            derive=CAUGHT_ON_SLICES,
        ),
        Figure(
            "Caught on whole states: 4 weights changed in one step",
            "slices",
            "backdoor/4 weights, in one step",
            derive=CAUGHT_ON_STATES,
        ),
        Figure(
            "Caught on whole states: 4 weights changed in every step",
            "slices",
            "backdoor/4 weights, in every step",
            derive=CAUGHT_ON_STATES,
        ),
    ],
    "inference": [
        Figure(
            "CPU time of generating 128 tokens, against verifying them",
            "inference",
            "checking",
            "{:.1f} times",
            derive=derived.smallest("times_cheaper"),
            at_least=12,
        ),
        Figure(
            "Rejected: honest completions",
            "inference",
            "catching",
            derive=derived.rejected_completions(lambda kind: kind == "honest"),
            at_most=0,
        ),
        Figure(
            "Rejected: altered text or token counts",
            "inference",
            "catching",
            derive=derived.rejected_completions(derived.is_altered_text),
        ),
        Figure(
            "Rejected: bf16 or int8 weights, with their own logits",
            "inference",
            "catching",
            derive=derived.rejected_completions(lambda kind: kind.endswith("weights")),
        ),
        Figure(
            "Rejected: bf16 weights, with the true model's logits",
            "inference",
            "catching",
            derive=derived.rejected_completions(lambda kind: kind == "bf16 weights, tokens only"),
        ),
        Figure(
            "Rejected: int8 weights, with the true model's logits",
            "inference",
            "catching",
            derive=derived.rejected_completions(lambda kind: kind == "int8 weights, tokens only"),
        ),
    ],
    "peers": [
        Figure("A blob at 50 ms and 400 Mbit/s, as a share of plain TCP", "network", "blob_of_tcp", at_least=0.8),
        Figure(
            "Simulated gossip bytes among 16 nodes, as a share of the real TCP payload",
            "network",
            "simulated_of_real_bytes",
            at_least=0.7,
            at_most=1.4,
        ),
        Figure("As a share of the real bytes with TCP and IP headers", "network", "simulated_of_real_ip_bytes"),
        Figure(
            "One auction among 300 simulated nodes, per node", "network", "job_kb_per_node", "{:.1f} kB", at_most=40
        ),
        Figure(
            "Share of 200 jobs that settle among 1,000 simulated nodes, with churn",
            "network",
            "settled_of_1000_peers",
            at_least=1,
        ),
        Figure("CPU time of that simulation", "network", "cpu_s_of_1000_peers", "{:,.0f} s"),
        Figure("An idle provider's traffic per day", "network", "idle_mb_per_day", "{:.0f} MB", at_most=40),
        Figure("Its disk writes per day", "network", "idle_written_mb_per_day", "{:.0f} MB", at_most=10),
        Figure("Its share of one CPU core", "network", "idle_cpu_percent", "{:.2f}%", at_most=0.4),
    ],
    "studio": [
        Figure("From the page's request to a usable first screen", "studio", "first_screen_s", "{:.2f} s", at_most=1),
        Figure("Until the preview of 100,000 chats begins", "studio", "preview_s", "{:.2f} s", at_most=2),
        Figure("Drawing five runs of 100,000 steps", "studio", "curves_s", "{:.2f} s", at_most=1),
    ],
    "serving": [
        Figure(
            "Prompts that equal those of transformers",
            "serving",
            "",
            derive=derived.count_of("prompts_equal", "prompts"),
            at_least=50,
        ),
        Figure("Time per token, against llama.cpp alone", "serving", "decode_of_server", TIMES, at_most=1.1),
        Figure(
            "Time per token with 8 requests at once, against one", "serving", "batched_of_single", TIMES, at_most=0.65
        ),
        Figure("The same for llama.cpp alone", "serving", "server_batched_of_single", TIMES),
        Figure(
            "A turn of two alternating chats, against reading the whole prompt",
            "serving",
            "alternating_of_prefill",
            TIMES,
            at_most=0.1,
        ),
        Figure(
            "Honest completions that a juror rejects",
            "serving",
            "",
            derive=derived.count_of("honest_rejected", "honest"),
            at_most=0,
        ),
        Figure(
            "Completions by Q4_0 that pass as Q8_0",
            "serving",
            "",
            derive=derived.count_of("cheats_passed", "cheats"),
            at_most=0,
        ),
        Figure("CPU time of verifying a completion, against generating it", "serving", "replay_of_generation", TIMES),
    ],
    "gateway": [
        Figure("Added time to the first token", "gateway", "first_token_added_ms", "{:.1f} ms", at_most=25),
        Figure("Throughput, as a share of the model's own", "gateway", "throughput_share", PERCENT, at_least=0.98),
        Figure(
            "Concurrent streams that are lost",
            "gateway",
            "",
            derive=derived.count_of("streams_lost", "streams"),
            at_most=0,
        ),
    ],
    "endpoint": [
        OVERHEAD,
        RATE_LIMITED_OVERHEAD,
        Figure(
            "Longest overhead under that rate limit",
            "public_endpoint",
            "overhead_together_ms/max",
            SECONDS,
            derive=derived.seconds,
        ),
        Figure(
            "Jobs that are not paid exactly once", "public_endpoint", "", derive=derived.wrongly_paid_jobs, at_most=0
        ),
        Figure("HTTP 429 responses", "public_endpoint", "http_429", "{}", at_most=0),
    ],
    "group": [
        Figure(
            "Commands from installation to weights, for two homes behind NAT",
            "groups",
            "commands/commands",
            "{}",
            derive=len,
            at_most=4,
        ),
        Figure(
            "Time from the founder's change of address to a settled job",
            "groups",
            "move/settled_s",
            SECONDS,
            at_most=120,
        ),
        Figure("Added time after one of four providers is switched off", "groups", "off/longer_s", SECONDS, at_most=60),
    ],
    "verified": [
        Figure(
            "Jobs of half-faking workers that are delivered as verified",
            "private_networks",
            "redraws",
            derive=derived.count_of("false_verified", "jobs"),
        ),
        Figure("Their share; two draws allow 12.1 % on average", "private_networks", "redraws/share", PERCENT),
        Figure(
            "Chance of at least that many at a rate of 12.1 %",
            "private_networks",
            "redraws/p_value",
            PERCENT,
            at_least=0.01,
        ),
        Figure("Most draws for one job", "private_networks", "redraws/most_draws", "{}", at_most=2),
    ],
    "private network": [
        Figure(
            "Runs that violate an invariant",
            "private_networks",
            "hostile",
            derive=derived.runs_with_violations,
            at_most=0,
        ),
        Figure(
            "Honest buyers' jobs that are completed",
            "private_networks",
            "hostile",
            derive=derived.count_of("completed", "jobs"),
        ),
        Figure(
            "Completed as verified", "private_networks", "hostile", derive=derived.count_of("verified", "completed")
        ),
        Figure(
            "Completed with `job accept`",
            "private_networks",
            "hostile",
            derive=derived.count_of("accepted", "completed"),
        ),
        Figure(
            "False weights called verified, by a lucky draw or hostile jurors",
            "private_networks",
            "hostile/false_verified",
            "{}",
        ),
        Figure("False weights called not verified", "private_networks", "hostile/false_unverified", "{}"),
        Figure("Incomplete jobs without a known cause", "private_networks", "hostile/unexplained", "{}", at_most=0),
        Figure(
            "Runs with machine faults that violate an invariant",
            "private_networks",
            "faulty",
            derive=derived.runs_with_violations,
            at_most=0,
        ),
    ],
    "sharing": [
        Figure(
            "Jobs that fit and end with no second command",
            "shared_pcs",
            "jobs",
            derive=derived.count_of("ended", "fit"),
        ),
        Figure("Time that a free GPU idles with a ready job", "shared_pcs", "idle_share", PERCENT, at_most=0.05),
        Figure("The same, counting the loading of models", "shared_pcs", "idle_or_loading_share", PERCENT),
        Figure("Most jobs of one home ahead of a job", "shared_pcs", "most_jobs_of_one_home_ahead", "{}", at_most=1),
        Figure("Longest use of a GPU during a game", "shared_pcs", "longest_use_in_a_game_s", "{} s"),
    ],
    "faulty sharing": [
        Figure("Jobs that fit and start", "shared_pcs_faults", "jobs", derive=derived.count_of("started", "fit")),
        Figure(
            "Started jobs that end with no second command",
            "shared_pcs_faults",
            "jobs",
            derive=derived.count_of("ended", "started"),
        ),
        Figure(
            "Time that a running node's free GPU idles with a ready job",
            "shared_pcs_faults",
            "idle_share",
            PERCENT,
            at_most=0.05,
        ),
        Figure("The same, counting the loading of models", "shared_pcs_faults", "idle_or_loading_share", PERCENT),
        Figure(
            "The same, counting instead a node that waits for the chain to start",
            "shared_pcs_faults",
            "idle_or_not_started_share",
            PERCENT,
        ),
    ],
    "simulation": [
        Figure(
            "Hostile runs that violate an invariant",
            "promises",
            "hostile",
            derive=derived.runs_with_violations,
            at_most=0,
        ),
        Figure("Workers' cheats that gain on average", "promises", "cheats", derive=derived.gaining_cheats, at_most=0),
        Figure(
            "Cheats whose gain or loss is within two standard errors of zero",
            "promises",
            "cheats",
            derive=derived.uncertain_cheats,
        ),
        Figure(
            "Pay that honest workers lose when a tenth of the jurors is absent",
            "promises",
            "absent/lost_share",
            PERCENT,
            at_most=0.005,
        ),
    ],
}

WRITERS = {f"{name} figures": partial(figure_table, figures) for name, figures in TABLES.items()}
WRITERS["incomplete jobs"] = partial(
    count_table, ("Why a job was not completed", "Jobs"), "private_networks", "hostile", "causes"
)
WRITERS["rerun audits"] = audit_table
WRITERS["benchmark runs"] = partial(
    run_tables, ["rerun_audit", *(figure.result for figures in TABLES.values() for figure in figures)]
)
