"""Release 0.1.0's JSON keys of `market models`."""

from __future__ import annotations

import click

from .extending import Json, add_keys, subcommand

PROMPT_DIVISOR = 4  # A prompt token costs a quarter of a generated token.


def extend_market(group: click.Command) -> None:
    add_keys(subcommand(group, "models"), _rate_keys)


def _rate_keys(output: Json) -> Json:
    prices = output["price_micro_cyx"]
    return {"prompt_rate_micro_cyx": [price // PROMPT_DIVISOR for price in prices], "generated_rate_micro_cyx": prices}
