"""The options for commitment level, priority fees and RPC rate limit, shared by all commands that use a chain.

Their values are stored in click's context and read by `send_policy`, so commands need not pass them around.
"""

from __future__ import annotations

import click

from ...common.options import Heading, grouped, option
from ...ledger.client.policy import SendPolicy, parse_priority_fee, parse_rate_limit
from ...ledger.limits import PRIORITY_FEE_MAX_LAMPORTS
from ...protocol.units import format_sol

_COMMITMENT = "cyxnode.commitment"
_PRIORITY_FEE = "cyxnode.priority_fee_max_lamports"
_RATE_LIMIT = "cyxnode.rpc_rate_limit"


def send_policy() -> SendPolicy:
    """Return the policy that the running command's options set, or the default outside of a command."""
    context = click.get_current_context(silent=True)
    meta = context.meta if context else {}
    return SendPolicy(
        commitment=meta.get(_COMMITMENT, "confirmed"),
        priority_fee_max_lamports=meta.get(_PRIORITY_FEE, PRIORITY_FEE_MAX_LAMPORTS),
        rate_limit=meta.get(_RATE_LIMIT),
    )


def _store_commitment(context: click.Context, _: click.Parameter, value: str) -> None:
    context.meta[_COMMITMENT] = value


def _store_rate_limit(context: click.Context, _: click.Parameter, value: str | None) -> None:
    context.meta[_RATE_LIMIT] = None if value is None else parse_rate_limit(str(value))


def _store_priority_fee(context: click.Context, _: click.Parameter, value: str) -> None:
    context.meta[_PRIORITY_FEE] = parse_priority_fee(value)


paying_options = grouped(
    Heading.CONNECTION,
    option(
        "--rpc-rate-limit",
        metavar="LIMIT",
        env=True,
        shared=True,
        show_default="auto",
        expose_value=False,
        callback=_store_rate_limit,
        help="Calls per 10 s that the RPC endpoint allows this machine: CALLS, CALLS,CALLS_PER_METHOD, off or auto.",
    ),
    option(
        "--priority-fee-max",
        metavar="SOL",
        default=format_sol(PRIORITY_FEE_MAX_LAMPORTS).rstrip("0"),
        env=True,
        shared=True,
        show_default=True,
        expose_value=False,
        callback=_store_priority_fee,
        help="Maximum priority fee per transaction, in SOL. 0 disables priority fees.",
    ),
    option(
        "--commitment",
        type=click.Choice(["confirmed", "finalized"]),
        default="confirmed",
        env=True,
        shared=True,
        show_default=True,
        expose_value=False,
        callback=_store_commitment,
        help="With finalized, wait for finality before money is reported as paid. Jobs are followed at confirmed.",
    ),
)
