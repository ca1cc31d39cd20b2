"""Lengthens the intervals of heartbeats, keepalives and polls, which would cost nearly all CPU time of a week.

A timeout that only detects a missing keepalive grows with it. Deadlines of auctions and contracts stay as they are.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from unittest.mock import patch

LONG_INTERVALS: dict[str, object] = {
    # presence and membership
    "HEARTBEAT_INTERVAL_MS": 900_000,
    "CAPABILITY_INTERVAL_MS": 900_000,
    "DEAD_AFTER_MS": 2_700_000,
    "EXCHANGE_INTERVAL_S": 1_800.0,
    "EXCHANGE_SHORT_S": 900.0,
    "MIN_EXCHANGE_INTERVAL_S": 900.0,
    "OBSERVER_FORGETS_MS": 3_600_000,
    "CELL_REVIEW_S": 14_400.0,
    "ROUND_S": 7_200.0,
    "STALE_AFTER_MS": 16_200_000,
    # a node's checks of itself
    "OFFERS_POLL_S": 600.0,
    "RESTORE_CHECK_S": 14_400.0,
    "CAPABILITY_CHECK_S": 3_600.0,
    "REFILL_CHECK_S": 14_400.0,
    "PRUNE_INTERVAL_MS": 43_200_000,
    "ACCOUNTS_POLL_S": 14_400.0,
    "GPU_SAMPLE_S": 3_600.0,
    # progress
    "REPORT_INTERVAL_MAX_S": 600.0,
    "OVERRUN_CHECK_S": 600.0,
    "OVERRUN_MIN_S": 1_800.0,
    "ALIVE_INTERVAL_S": 600.0,
    "STATUS_DIGEST_INTERVAL_MS": 3_600_000,
    "CONTRACT_READ_S": (120.0, 900.0),
    # waiting
    "PROVIDER_POLL_S": 300.0,
    "DRAFT_POLL_S": 300.0,
    "STOPS_SEARCH_S": 3_600.0,
    "CLAIM_RETRY_S": 300.0,
    "QUEUE_POLL_S": (0.5, 600.0),
    "QUEUE_READ_S": 3_600.0,
    "TURN_BUSY_RECHECK_S": 1_800.0,
    "CHAIN_REREAD_S": 20.0,
    "REDIAL_S": 900.0,
    "WORKER_SILENT_S": 1_850.0,
    # verification
    "JUROR_KEEPALIVE_S": 300.0,
    "JUROR_SILENT_S": 1_000.0,
    "KEEPALIVE_INTERVAL_S": 300.0,
    "STREAM_IDLE_TIMEOUT_S": 900.0,
    "JUROR_BACKOFF_S": (150.0, 600.0),
    "BUSY_POLL_S": 300.0,
    "TURN_S": 60.0,
}


@contextmanager
def long_intervals() -> Iterator[None]:
    """Replace these constants in all loaded modules. Raise LookupError if one no longer exists."""
    modules = [module for name, module in sys.modules.items() if name.startswith("cyxnode.")]
    with ExitStack() as stack:
        for name, value in LONG_INTERVALS.items():
            users = [module for module in modules if name in vars(module)]
            if not users:
                raise LookupError(f"no module has the constant {name}")
            for module in users:
                stack.enter_context(patch.object(module, name, value))
        yield
