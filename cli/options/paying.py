"""The options of every command that opens a chain: when money is final, priority fees, and the rate limit.

They are kept in click's context instead of being handed through each command, and read by `send_policy`.
"""

from __future__ import annotations

import click

from ...common.options import Heading, grouped, option, unlisted
from ...ledger.client.policy import SendPolicy, parse_priority_fee, parse_rate_limit
from ...ledger.limits import PRIORITY_FEE_MAX_LAMPORTS
from ...protocol.units import format_sol

_COMMITMENT = "cyxnode.commitment"
_PRIORITY_FEE = "cyxnode.priority_fee_max_lamports"
_RATE_LIMIT = "cyxnode.rpc_rate_limit"


def send_policy() -> SendPolicy:
    """What the options of the running command say; the defaults outside of one."""
    context = click.get_current_context(silent=True)
    meta = context.meta if context else {}
    return SendPolicy(
        commitment=meta.get(_COMMITMENT, "confirmed"),
        priority_fee_max_lamports=meta.get(_PRIORITY_FEE, PRIORITY_FEE_MAX_LAMPORTS),
        rate_limit=meta.get(_RATE_LIMIT),
    )


def _keep_commitment(context: click.Context, _: click.Parameter, value: str) -> None:
    context.meta[_COMMITMENT] = value


def _keep_rate_limit(context: click.Context, _: click.Parameter, value: str | None) -> None:
    context.meta[_RATE_LIMIT] = None if value is None else parse_rate_limit(str(value))


def _keep_priority_fee(context: click.Context, _: click.Parameter, value: str) -> None:
    context.meta[_PRIORITY_FEE] = parse_priority_fee(value)


paying_options = grouped(
    Heading.CHAIN,
    option(
        "--rpc-rate-limit",
        metavar="LIMIT",
        env=True,
        shared=True,
        show_default="auto",
        expose_value=False,
        callback=_keep_rate_limit,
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
        callback=_keep_priority_fee,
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
        callback=_keep_commitment,
        help="With finalized, wait for finality before money is reported as paid. Jobs are followed at confirmed.",
    ),
)
sends_no_transaction = unlisted("--priority-fee-max", "--commitment")
