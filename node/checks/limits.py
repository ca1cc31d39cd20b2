"""Timeouts and thresholds of the checks."""

CHECK_TIMEOUT_S = 60.0  # For each check. The checks run concurrently.
DISK_FREE_MIN_BYTES = 1024**3
DISK_FREE_WANTED_BYTES = 10 * 1024**3
RPC_SLOW_S = 1.0
LOOKUP_SLOW_S = 10.0
