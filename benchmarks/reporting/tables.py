"""Lists the published figures. `scripts/write_docs.py` writes their tables into the README and the manual."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

from . import derived, network_tables, serving_tables, training_tables, verification_tables
from .markdown import Comparison, Figure, audit_table, comparison_table, figure_table, missed_table, result_list

_AS_LONG = "{:.2f} times as long"
HEADLINE = [
    Comparison("The fine-tuning above, verified", "TRL", replace(training_tables.WALL_TIME, template=_AS_LONG)),
    Comparison("The same, not verified", "TRL", replace(training_tables.UNVERIFIED_WALL_TIME, template=_AS_LONG)),
    Comparison(
        "A verified fine-tuning of only three steps",
        "TRL",
        replace(training_tables.SHORT_WALL_TIME, template=_AS_LONG),
    ),
    Comparison(
        "Training a CNN, ResNet-18 or GPT",
        "Plain PyTorch",
        Figure("", "training", "", f"Up to {_AS_LONG}", derive=derived.worst_training_ratio),
    ),
    Comparison("One token of a chat", "llama.cpp alone", Figure("", "serving", "decode_of_server", _AS_LONG)),
    Comparison(
        "Buying a job in the auction",
        "A central matcher",
        replace(network_tables.AUCTION_PRICE, template="{:.2f} times the price"),
        is_simulated=True,
    ),
    Comparison(
        "Waiting for a job to start (95th percentile)",
        "A central matcher",
        replace(network_tables.AUCTION_WAIT, template="{:.1f} s longer"),
        is_simulated=True,
    ),
    Comparison(
        "Verifying a 30-minute LoRA of an 8B model",
        "The job's price",
        replace(verification_tables.VERIFICATION_SHARE, template="{:.1%} of it"),
        is_simulated=True,
    ),
]
"""The README's table. The manual has the same measurements with their targets."""

_TOPICS = (training_tables, verification_tables, serving_tables, network_tables)
TABLES = {name: figures for topic in _TOPICS for name, figures in topic.TABLES.items()}
OTHER_TARGETS = [figure for topic in _TOPICS for figure in topic.OTHER_TARGETS]
"""Figures by which no user would decide. The manual shows one only while it misses its target."""

_ALL_FIGURES = [*(figure for figures in TABLES.values() for figure in figures), *OTHER_TARGETS]

WRITERS = {f"{name} figures": partial(figure_table, figures) for name, figures in TABLES.items()}
WRITERS["headline figures"] = partial(comparison_table, HEADLINE)
WRITERS["other missed targets"] = partial(missed_table, OTHER_TARGETS)
WRITERS["rerun audits"] = audit_table
WRITERS["benchmark runs"] = partial(result_list, ["rerun_audit", *(figure.result for figure in _ALL_FIGURES)])
