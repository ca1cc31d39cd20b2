"""Lists the published figures. `scripts/write_docs.py` writes their tables into the README and the manual."""

from __future__ import annotations

from functools import partial

from . import derived, network_tables, serving_tables, training_tables, verification_tables
from .formats import TIMES
from .markdown import Comparison, Figure, audit_table, comparison_table, count_table, figure_table, result_list

_MATCHER = "A central matcher that runs every 0.2 s"
HEADLINE = [
    Comparison("Time of the fine-tuning above, from command to adapter, with a jury", "TRL", training_tables.WALL_TIME),
    Comparison("Time of the fine-tuning above, without a jury", "TRL", training_tables.UNVERIFIED_WALL_TIME),
    Comparison(
        "CPU time of a fine-tuning of only three steps, with a jury",
        "TRL",
        Figure("", "end_to_end", "job_of_trl", TIMES),
    ),
    Comparison(
        "Training time, the worst of a CNN, ResNet-18 and a GPT",
        "Plain PyTorch",
        Figure("", "training", "", TIMES, derive=derived.worst_training_ratio),
    ),
    Comparison(
        "Time per token of a chat with SmolLM2-135M, through a gateway and a provider",
        "llama.cpp alone",
        Figure("", "serving", "decode_of_server", TIMES),
    ),
    Comparison(
        "Mean price in the auction, in the worst of four simulated markets", _MATCHER, network_tables.AUCTION_PRICE
    ),
    Comparison(
        "Added wait until a job starts, at the 95th percentile of the worst simulated market",
        _MATCHER,
        network_tables.AUCTION_WAIT,
    ),
    Comparison(
        "Cost of verifying a 30-minute 8B LoRA job (simulated)",
        "The job's price",
        verification_tables.VERIFICATION_SHARE,
    ),
]
"""The README's table. The manual has the same measurements with their targets."""

TABLES = {
    **training_tables.TABLES,
    **verification_tables.TABLES,
    **serving_tables.TABLES,
    **network_tables.TABLES,
}

WRITERS = {f"{name} figures": partial(figure_table, figures) for name, figures in TABLES.items()}
WRITERS["headline figures"] = partial(comparison_table, HEADLINE)
WRITERS["incomplete jobs"] = partial(
    count_table, ("Why a job was not completed", "Jobs"), "private_networks", "hostile", "causes"
)
WRITERS["rerun audits"] = audit_table
WRITERS["benchmark runs"] = partial(
    result_list, ["rerun_audit", *(figure.result for figures in TABLES.values() for figure in figures)]
)
