"""Limits and timeouts of the local chain, the RPC client and the journal."""

from __future__ import annotations

from ..protocol.limits.shared import MICRO

# local chain
BLOCKHASHES_MAX = 150  # slots for which a blockhash stays valid, as on Solana: one minute
CHAIN_HISTORY_MAX = 5_000  # transactions in memory; those of contracts then move to disk
REGISTRATIONS_KEPT = (
    2_000  # jurors' registrations in memory, beside those; their senders must have time to confirm them
)
RPC_BODY_MAX_BYTES = 1024 * 1024
RPC_HEADERS_MAX_BYTES = 16 * 1024
RPC_CONNECTIONS_MAX = 256
RPC_BATCH_MAX = 64
RPC_ACCOUNTS_MAX = 100
RPC_IDLE_TIMEOUT_S = 120.0
SIGNATURES_PAGE_MAX = 1000
JOB_TRANSACTIONS_MAX = 100
"""The number of transactions that are read from the escrow history of a job of release 0.1.0."""
SIGNATURE_STATUSES_MAX = 256
BASE58_DATA_MAX_BYTES = 128  # larger account data must be requested in base64, as on Solana
ACCOUNT_FILTERS_MAX = 4
LARGEST_ACCOUNTS_MAX = 20
BLOCKS_PAGE_MAX = 512
PORT_PAIR_TRIES_MAX = 32  # attempts to find two adjacent free ports, for RPC and WebSockets
SOCKETS_MAX = 64
SUBSCRIPTIONS_PER_SOCKET_MAX = 256
SUBSCRIBE_REQUEST_MAX_BYTES = 64 * 1024
OUTBOX_MESSAGES_MAX = 1024
OUTBOX_MAX_BYTES = 8 * 1024 * 1024
"""A WebSocket client is disconnected when its queued notifications exceed this size or OUTBOX_MESSAGES_MAX."""
SOCKET_SEND_TIMEOUT_S = 10.0
AIRDROP_MAX_LAMPORTS = 1_000 * 10**9
FAUCET_MAX_MICRO_CYX = 1_000_000 * MICRO
# chain client
CHAIN_REQUEST_TIMEOUT_S = 15.0
RPC_ANSWER_MAX_BYTES = 64 * 1024**2
RPC_KEEPALIVE_S = 45.0  # above a juror's 40 s between renewals
BEHIND_BACKOFF_S = (0.2, 0.4, 0.8, 1.6)  # backoff for a server that is behind; the last interval repeats
RESTART_TIMEOUT_S = 15.0  # how long a read is retried while the server is down
REPLAY_TIMEOUT_S = 30.0  # how long a read is retried while the server is behind
CATCH_UP_TIMEOUT_S = 600.0  # how long startup waits for a server to reach the slot in the journal
SLOT_LEAP_MAX = 1_000  # an answer that is further ahead may come from another chain
ROLLBACK_SLOTS = 9_000  # a chain that is further behind the journal was restored from a backup, and is not catching up
CHAINS_KNOWN_MAX = 8
STATUS_CACHE_SLOTS = 280  # a server knows the statuses of 300 slots without searching its history
RENT_TTL_S = 600.0
SLOT_SAMPLES = 5
SLOT_SAMPLES_TTL_S = 600.0
SLOT_TIMING_S = 8.0  # how long slots are timed if an endpoint has no performance samples
SLOT_MS_STEP = 25  # a measured slot time is rounded to a multiple of this
FINALIZE_POLL_S = 1.0
FINALIZE_TIMEOUT_S = 90.0
HISTORY_BACKOFF_S = (0.5, 1.0)  # a server's history may trail its accounts
CONTRACT_PAGES_MAX = 16  # pages of one contract's signatures: 5,000 instalments, or over 100 days of work
CONTRACTS_CACHED_MAX = 256
TRANSACTIONS_CACHED_MAX = 1_024
# rate limits
RATE_WINDOW_S = 10.0
# Calls per window that Solana's public endpoints allow one IP address, in total and per method.
PUBLIC_CALLS_MAX = 100
PUBLIC_METHOD_CALLS_MAX = 40
RATE_USED_SHARE = 0.95  # leaves headroom for the calls that a process makes before it knows the limit
RATE_PACED_SHARE = 0.82  # fraction of a limit that is spread evenly over the window
RATE_BURST_SHARE = 0.1  # fraction of a limit that may be sent in one burst
ADVERTISED_LIMIT_TTL_S = 60.0  # how long processes share a limit that was read from response headers
INFERRED_LIMIT_TTL_S = 600.0  # how long processes share a limit that was inferred from a 429
RATE_LIMITED_TRIES = 3
RETRY_AFTER_DEFAULT_S = 1.0
RETRY_AFTER_MAX_S = 60.0
BUDGET_FILE_MAX_BYTES = 16 * 1024**2
BUDGET_LOCK_TRIES = 200
BUDGET_LOCK_RETRY_S = 0.005
LIMITED_POLL_S = 0.8  # minimum polling interval under a rate limit
LIMITED_POLL_MAX_S = 4.0
SLOT_FRESH_S = 0.4  # how long the last slot is reused under a rate limit
FEES_TTL_S = 20.0  # how long the last priority fees are reused under a rate limit
# sending
SUBMIT_ATTEMPTS_MAX = 5  # blockhashes that may expire before a transaction is given up
SIGNATURES_CACHED_MAX = 1_024  # recent signatures that a client remembers, to avoid signing duplicates
GENESIS_READ_S = 10.0  # interval between checks for a chain reset
GENESIS_STEADY_READ_S = 300.0  # Up to this limit, the interval is half the time for which the chain has been unchanged.
GENESIS_MISMATCHES_MAX = 2  # consecutive mismatches of the genesis hash that count as a reset
CONFIRM_POLL_S = 0.1  # first interval between status polls; each later one is 25 % longer
CONFIRM_POLL_MAX_S = 0.5
CHAIN_RETRY_MAX_S = 2.0  # cap on the exponential backoff while the cluster does not answer
LIMITED_RESEND_POLLS = 2  # replaces RESEND_POLLS under a rate limit
EXPIRY_CHECK_DELAY_S = 15.0  # under a rate limit, a younger blockhash is assumed to be valid
RESEND_POLLS = 8  # polls of a transaction's status before the same bytes are sent again: after about two seconds
PRIORITY_FEE_MAX_LAMPORTS = 100_000  # default maximum per transaction: 0.0001 SOL
PRICE_AFTER_MISS = 50_000  # minimum micro-lamports per compute unit after a transaction has expired
PRICE_RAISE_FACTOR = 4  # multiplies the price for each expired transaction
PRIORITY_FEE_ACCOUNTS_MAX = 128
COMPUTE_UNITS_MAX = 1_400_000
COMPUTE_UNITS_MARGIN_PERCENT = 120
CHECK_IN_ATTEMPTS_MAX = 3  # juror registry entries that a node tries when others take them first
DEPLOY_CHUNK_BYTES = 900
DEPLOY_PARALLEL_MAX = 8  # program chunks that are uploaded concurrently
# journal
JOURNAL_COPY_TRIES_MAX = 20  # attempts to copy a journal while its owner is changing the files
JOURNAL_COPY_RETRY_S = 0.05
JOURNAL_LOCK_TIMEOUT_S = 20.0  # how long to wait for another process's write or its conversion to SQLite
JOURNAL_LOCK_RETRY_S = 0.01
# sizes (bytes)
TRANSACTION_MAX_BYTES = 1232
# client retries (seconds)
CONFIRM_TIMEOUT_S = 30.0  # how long a sender continues without any response about its transaction
SEND_TIMEOUT_S = 200.0  # overall limit for sending: three blockhash lifetimes at 400 ms per slot
