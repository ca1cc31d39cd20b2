"""The options that `chat` and `submit infer` share."""

from __future__ import annotations

import click

from ....common.options import Decorator, Heading, grouped
from ....protocol.limits.compute import PREDICT_MAX, TOP_K_MAX


def generation_options(*, num_predict: int | None) -> Decorator:
    """Return a decorator that adds --system and the sampling options, with a default for --num-predict."""
    return grouped(
        Heading.GENERATION,
        click.option("--system", default="", help="System prompt."),
        click.option(
            "--temperature", default="0", show_default=True, help="Sampling temperature, from 0 (greedy) to 2."
        ),
        click.option(
            "--top-k",
            type=click.IntRange(1, TOP_K_MAX),
            default=40,
            show_default=True,
            help="Sample from the k most likely tokens.",
        ),
        click.option(
            "--num-predict",
            type=click.IntRange(1, PREDICT_MAX),
            default=num_predict,
            show_default=True if num_predict else "the model's context",
            help="Maximum output tokens per response.",
        ),
        click.option(
            "--seed", type=click.IntRange(0, 2**53), default=0, show_default=True, help="Random seed for sampling."
        ),
    )
