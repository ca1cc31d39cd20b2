"""Bounds of the dashboard and of the earnings record."""

# the record
JOBS_KEPT = 10_000  # that a node worked on or judged; the daily sums are kept for ever
LOCK_TIMEOUT_S = 10.0  # for another process that is writing the record
# reading the chain
SYNC_INTERVAL_S = 15.0
WATCHED_SYNC_INTERVAL_S = 4.0  # while somebody looks at a running node
LOCAL_SYNC_INTERVAL_S = 0.5  # the same for an endpoint without a rate limit
WATCHED_SYNC_WAIT_S = 1.0
FULL_SYNC_INTERVAL_S = 600.0  # while the escrow account does not change, only transaction fees can have been paid
SYNC_BATCH = 50  # transactions that are read, and then stored in one database transaction
SIGNATURE_PAGES_MAX = 200  # of 1,000 transactions, for one address in one pass
HISTORY_LAG_S = 120  # for which a transaction that the endpoint cannot describe yet is asked for again
CHAIN_TIMEOUT_S = 5.0  # of `cyxnode status` and `wallet balance`, which go on next time where they stopped
CHAIN_SILENT_S = 10.0  # after which a running node reports a reading that has not ended
# watching the network
SURVEY_INTERVAL_S = 4.0  # between surveys, while somebody looks
SURVEY_TIMEOUT_S = 3.0  # for one peer
SURVEY_FRESH_S = 20.0  # for which a survey may be shown as live
WATCH_LINGER_S = 30.0  # after the last look
JURORS_FRESH_S = 30.0
OPEN_JOBS_READ_MAX = 8  # whose contracts one survey reads
MEMBERS_DIALLED_MAX = 32  # in one survey; the others are known from what these say
MEMBERS_MAX = 256  # that are stored and shown
MEMBER_ADDRESSES_KEPT = 4
MEMBER_KEPT_MS = 30 * 86_400_000  # for which a silent member is listed as missing
UNSTAKED_KEPT_MS = 3_600_000  # the same for a key that was never seen with stake
ROSTER_INTERVAL_S = 60.0  # at which a running node stores whom it hears
# what is shown
SAMPLE_S, SAMPLES_KEPT = 10.0, 90  # of each slot's utilisation
SAVE_INTERVAL_S = 1.0  # of the progress of worked jobs
IDENTITIES_MAX = 64
DAYS_SHOWN = 30
JOBS_SHOWN, JOBS_SHOWN_MAX = 20, 320  # of each role
NODE_TIMEOUT_S = 3.0  # for a running node to report its state
NODE_REPORT_MAX_BYTES = 4 * 1024**2
RECENT_MS = 3_600_000  # for which an announcement explains why there is no work
