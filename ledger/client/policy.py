"""The user's choices for an RPC endpoint: when money counts as final, the maximum priority fee, and the rate limit."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Final, Literal

from ...protocol.errors import LocalError
from ...protocol.units import parse_sol
from ..limits import PRIORITY_FEE_MAX_LAMPORTS, PUBLIC_CALLS_MAX, PUBLIC_METHOD_CALLS_MAX

Level = Literal["processed", "confirmed", "finalized"]
LEVELS: Final[tuple[Level, ...]] = ("processed", "confirmed", "finalized")
"""Solana's commitment levels, each including those before it. A `processed` transaction can be rolled back."""
Commitment = Literal["confirmed", "finalized"]
PRIORITY_FEE_LIMIT_LAMPORTS = 1_000_000_000
RATE_LIMIT_VARIABLE = "CYXNODE_RPC_RATE_LIMIT"


@dataclass(frozen=True, slots=True)
class RateLimit:
    """The number of calls that an endpoint accepts per RATE_WINDOW_S, in total and per method."""

    calls: int
    method_calls: int


PUBLIC_RATE_LIMIT = RateLimit(PUBLIC_CALLS_MAX, PUBLIC_METHOD_CALLS_MAX)
RateSetting = RateLimit | Literal["auto", "off"]


@dataclass(frozen=True, slots=True)
class SendPolicy:
    """How an `Rpc` prices, confirms and rate-limits its transactions and calls.

    Reads and transactions always use `confirmed`; `commitment` is what `finality.wait_until_final` waits for.
    `priority_fee_max_lamports` bounds what one transaction offers beside its base fee. `compute_limit` is off only for
    a chain in this process, which schedules nothing. A `rate_limit` of None is taken from RATE_LIMIT_VARIABLE.
    """

    commitment: Commitment = "confirmed"
    priority_fee_max_lamports: int = PRIORITY_FEE_MAX_LAMPORTS
    compute_limit: bool = True
    rate_limit: RateSetting | None = None


def parse_policy(commitment: object, priority_fee_max: object, rate_limit: object) -> SendPolicy:
    """Build a policy from the user's settings, where None means the default. Raises LocalError for a bad value."""
    if commitment not in (None, "confirmed", "finalized"):
        raise LocalError(f"{commitment!r} is not allowed", field="commitment", fix="write confirmed or finalized")
    fee = f"{priority_fee_max:.9f}" if isinstance(priority_fee_max, float) else priority_fee_max
    return SendPolicy(
        commitment="finalized" if commitment == "finalized" else "confirmed",
        priority_fee_max_lamports=PRIORITY_FEE_MAX_LAMPORTS if fee is None else parse_priority_fee(str(fee)),
        rate_limit=None if rate_limit is None else parse_rate_limit(str(rate_limit)),
    )


def parse_priority_fee(text: str) -> int:
    """Convert a fee in SOL to lamports. Raises LocalError above PRIORITY_FEE_LIMIT_LAMPORTS."""
    lamports = parse_sol(text, field="priority-fee-max")
    if lamports > PRIORITY_FEE_LIMIT_LAMPORTS:
        fix = "give at most 1 SOL: the fee is added to every transaction"
        raise LocalError(f"{text} SOL is too much", field="priority-fee-max", fix=fix)
    return lamports


def parse_rate_limit(text: str) -> RateSetting:
    """Parse `auto`, `off`, `CALLS` or `CALLS,METHOD_CALLS` (per 10 seconds). Raises LocalError for anything else."""
    word = text.strip().lower()
    if word == "auto":
        return "auto"
    if word == "off":
        return "off"
    match = re.fullmatch(r"([1-9][0-9]{0,6})(?:\s*,\s*([1-9][0-9]{0,6}))?", word)
    if match is None or int(match[2] or 0) > int(match[1]):
        fix = "write auto, off, the calls allowed in 10 s (500), or that and the lower limit per method (100,40)"
        raise LocalError(f"{text!r} is not a rate limit", field="rpc-rate-limit", fix=fix)
    return RateLimit(int(match[1]), int(match[2] or match[1]))
