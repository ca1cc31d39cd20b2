"""Determines the upload speed that a node assumes in its bids (--uplink)."""

from __future__ import annotations

import math
from collections.abc import Sequence

from ..protocol.errors import LocalError
from ..protocol.hosts import is_loopback, is_on_loopback

UPLINK_MBIT_MIN = 0.1
UPLINK_MBIT_MAX = 1_000_000.0
LOOPBACK_BYTES_PER_S = 25_000_000  # A conservative estimate for one process over an encrypted connection.
BYTES_PER_MBIT = 125_000


def checked_uplink(mbit: float) -> float:
    """Return `mbit`, a speed in Mbit/s, or raise LocalError if it is out of range."""
    if not (math.isfinite(mbit) and UPLINK_MBIT_MIN <= mbit <= UPLINK_MBIT_MAX):
        fix = f"give the upload speed in Mbit/s, from {UPLINK_MBIT_MIN:g} to {UPLINK_MBIT_MAX:,.0f}"
        raise LocalError(f"{mbit:g} is not allowed", field="uplink", fix=fix)
    return mbit


def uplink_bytes_per_s(mbit: float | None, listen_host: str, bootstrap: Sequence[str]) -> int:
    """Return the configured speed, or that of loopback if the network is local, or else 0 for unknown."""
    if mbit is not None:
        return round(mbit * BYTES_PER_MBIT)
    return LOOPBACK_BYTES_PER_S if is_loopback(listen_host) and is_on_loopback(bootstrap) else 0
