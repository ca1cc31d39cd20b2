"""Lists the published figures. `scripts/write_docs.py` writes their tables into the README and the manual."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

from . import derived, network_tables, serving_tables, training_tables, verification_tables
from .formats import TIMES
from .markdown import Figure, audit_table, count_table, figure_table, run_tables

TABLES = {
    "headline": [
        training_tables.WALL_TIME,
        training_tables.UNVERIFIED_WALL_TIME,
        Figure(
            "Training time against plain PyTorch, the worst of CNN, ResNet-18 and GPT",
            "training",
            "",
            TIMES,
            derive=derived.worst_training_ratio,
            at_most=1.05,
        ),
        training_tables.QLORA_VRAM,
        replace(
            verification_tables.VERIFICATION_SHARE,
            label="Cost of verifying a 30-minute 8B LoRA job, as a share of its price (simulated)",
        ),
        network_tables.AUCTION_PRICE,
        network_tables.AUCTION_WAIT,
    ],
    **training_tables.TABLES,
    **verification_tables.TABLES,
    **serving_tables.TABLES,
    **network_tables.TABLES,
}

WRITERS = {f"{name} figures": partial(figure_table, figures) for name, figures in TABLES.items()}
WRITERS["incomplete jobs"] = partial(
    count_table, ("Why a job was not completed", "Jobs"), "private_networks", "hostile", "causes"
)
WRITERS["rerun audits"] = audit_table
WRITERS["benchmark runs"] = partial(
    run_tables, ["rerun_audit", *(figure.result for figures in TABLES.values() for figure in figures)]
)
