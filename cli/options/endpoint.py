"""The option that makes a local chain behave like a public RPC endpoint."""

from __future__ import annotations

import click

endpoint_option = click.option(
    "--endpoint",
    default=None,
    metavar="BEHAVIOR,...",
    help="Make the local chain behave like a public RPC endpoint: public, all, or some of commitment, lag, drops, "
    "latency, rate-limit, slot-ms, version-1, restarts, no-history, no-program-accounts and small-airdrops. "
    "Most take a value, as in public,drops=0.5.",
)
