"""Limits of the cache of captures."""

CACHE_MAX_BYTES = 4 * 1024**3
CACHE_FILE_MIN_BYTES = 1024**2  # Each file counts as at least this much, which bounds their number.
CACHED_CAPTURE_MAX_BYTES = 2 * 1024**3  # for one capture, and for the local files that are hashed to find it
CACHE_FREE_DISK_MIN_BYTES = 4 * 1024**3  # The cache leaves this much for the job's own data and its result.
