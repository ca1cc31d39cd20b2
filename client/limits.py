"""Bounds of what runs in a buyer's own program."""

EVALUATION_BATCH = 256
TOKENS_READ_PER_S_ASSUMED = 50  # of a model that makes vectors, whose pace its node has not measured yet
JOBS_LISTED_MAX = 1_000
STATUS_KEPT_S = 60.0  # for which a job that has ended is not read from the journal again
CANDIDATES_SHOWN_MAX = 8  # ids that a refusal of an ambiguous one names
PACKED_HEAD_MAX_BYTES = 1024**2  # of what a packed training says before its blobs: its order, and its terms
NEWS_KEPT_MAX = 10_000  # of one job, for a program that reads them later
FOLLOWED_MAX = 64  # ended jobs whose news are kept
ACCOUNTS_READ_S = 15.0  # for which a command that shows costs waits for the chain
