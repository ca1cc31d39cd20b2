"""Thresholds and limits of the command line."""

# doctor
CHECK_TIMEOUT_S = 60.0  # For each check. The checks run concurrently.
DISK_FREE_MIN_BYTES = 1024**3
DISK_FREE_WANTED_BYTES = 10 * 1024**3
RPC_SLOW_S = 1.0
LOOKUP_SLOW_S = 10.0
# other commands
HISTORY_PAGE_MAX = 100  # transactions that `wallet history` fetches, one request each
GOSSIP_QUEUE_MAX = 1024
