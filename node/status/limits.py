"""Bounds of the dashboard and of the earnings record."""

# The earnings record
JOBS_KEPT = 10_000  # worked or verified jobs; the daily sums are kept forever
LOCK_TIMEOUT_S = 10.0  # for another process that is writing the record
# Reading the chain
SYNC_INTERVAL_S = 15.0
WATCHED_SYNC_INTERVAL_S = 4.0  # while a running node's dashboard is open
LOCAL_SYNC_INTERVAL_S = 0.5  # while it is open and the RPC endpoint has no rate limit
WATCHED_SYNC_WAIT_S = 1.0
FULL_SYNC_INTERVAL_S = 600.0  # while the escrow account does not change, only transaction fees can have been paid
IDLE_AFTER_START_S = 30.0  # replaces IDLE_AFTER_S for a node that has done nothing since it started
IDLE_AFTER_S = 120.0  # A node without work, payment or viewer for this long uses the next two intervals.
IDLE_SYNC_INTERVAL_S = 120.0
IDLE_FULL_SYNC_INTERVAL_S = 1_800.0
SYNC_BATCH = 50  # transactions that are read, and then stored in one database transaction
SIGNATURE_PAGES_MAX = 200  # pages of 1,000 transactions, per address and pass
HISTORY_LAG_S = 120  # how long a transaction is retried that the endpoint cannot return yet
CHAIN_TIMEOUT_S = 5.0  # for `cyxnode status` and `wallet balance`, which resume on their next run
CHAIN_SILENT_S = 10.0  # a running node reports a chain read that takes longer than this
# Watching the network
SURVEY_INTERVAL_S = 4.0  # while the dashboard is open
SURVEY_FRESH_S = 20.0  # how long a survey is shown as live
WATCH_LINGER_S = 30.0  # how long surveys continue after the last request
JURORS_FRESH_S = 30.0
OPEN_JOBS_READ_MAX = 8  # open jobs whose contracts are read per survey
ROSTER_INTERVAL_S = 60.0  # how often a running node checks whether the members that it hears from have changed
ROSTER_SAVE_S = 1_800.0  # how often it saves them if they have not
# Display
SAMPLE_S = 10.0  # interval between samples of a slot's utilisation
SAMPLES_KEPT = 90
SAVE_INTERVAL_S = 1.0  # how often the progress of running jobs is saved
IDENTITIES_MAX = 64
DAYS_SHOWN = 30
JOBS_SHOWN = 20  # per role, by default
JOBS_SHOWN_MAX = 320
NODE_TIMEOUT_S = 3.0  # for a running node to report its state
NODE_REPORT_MAX_BYTES = 4 * 1024**2
RECENT_MS = 3_600_000  # older announcements are not used to explain why there is no work
KEPT_RESULTS_SHOWN = 10  # the largest of the results that a node keeps for their buyers
