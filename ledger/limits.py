"""Bounds of the local chain, and of the client of any."""

from __future__ import annotations

from ..protocol.limits.shared import MICRO

# local chain
BLOCKHASHES_MAX = 150  # a transaction is accepted for as many slots after its blockhash, as on Solana: one minute
CHAIN_HISTORY_MAX = 5_000
RPC_BODY_MAX_BYTES = 1024 * 1024
RPC_HEADERS_MAX_BYTES = 16 * 1024
RPC_CONNECTIONS_MAX = 256
RPC_BATCH_MAX = 64
RPC_ACCOUNTS_MAX = 100
RPC_IDLE_TIMEOUT_S = 120.0
SIGNATURES_PAGE_MAX = 1000
JOB_TRANSACTIONS_MAX = 100
"""Transactions of one job among which its first is looked for: opening, seating, settlements, closing."""
SIGNATURE_STATUSES_MAX = 256
BASE58_DATA_MAX_BYTES = 128  # of account data in base58; more is asked for in base64, as on Solana
ACCOUNT_FILTERS_MAX = 4
LARGEST_ACCOUNTS_MAX = 20
BLOCKS_PAGE_MAX = 512
PORT_PAIR_TRIES_MAX = 32  # how often a free port is drawn until the next one, for websockets, is free as well
SOCKETS_MAX = 64
SUBSCRIPTIONS_PER_SOCKET_MAX = 256
SUBSCRIBE_REQUEST_MAX_BYTES = 64 * 1024
OUTBOX_MESSAGES_MAX = 1024
OUTBOX_MAX_BYTES = 8 * 1024 * 1024
"""Notifications of one websocket that wait for its reader; beyond, the reader is disconnected."""
SOCKET_SEND_TIMEOUT_S = 10.0
AIRDROP_MAX_LAMPORTS = 1_000 * 10**9
FAUCET_MAX_MICRO_CYX = 1_000_000 * MICRO
# chain client
CHAIN_REQUEST_TIMEOUT_S = 15.0
RPC_ANSWER_MAX_BYTES = 64 * 1024**2
RPC_KEEPALIVE_S = 30.0
BEHIND_PAUSES_S = (0.2, 0.4, 0.8, 1.6)  # before a server that is behind is asked again; the last one repeats
RESTART_PATIENCE_S, REPLAY_PATIENCE_S = 15.0, 30.0
"""For how long a read waits for a server that is down, and for one that is behind; then it fails."""
CATCH_UP_TIMEOUT_S = 600.0  # at a start, for a server that is behind the slot in the journal
SLOT_LEAP_MAX = 1_000  # an answer that is further ahead may come from another chain
ROLLBACK_SLOTS = 9_000  # a chain that is further behind the journal was restored from a backup, and is not catching up
CHAINS_KNOWN_MAX = 8
STATUS_CACHE_SLOTS = 280  # a server knows the statuses of 300 slots without searching its history
RENT_KEPT_S = 600.0
SLOT_SAMPLES = 5
SLOT_SAMPLES_KEPT_S = 600.0
SLOT_TIMING_S = 8.0  # over which slots are timed where an endpoint has no performance samples
SLOT_MS_STEP = 25  # to which a measured slot time is rounded
FINALIZE_POLL_S = 1.0
FINALIZE_TIMEOUT_S = 90.0
HISTORY_PAUSES_S = (0.5, 1.0)  # a server's history may trail its accounts
CONTRACT_PAGES_MAX = 16  # of one contract's signatures: 5,000 instalments, or over 100 days of work
CONTRACTS_CACHED_MAX, TRANSACTIONS_CACHED_MAX = 256, 1_024  # by a reader of the history
# rate limits
RATE_WINDOW_S = 10.0
PUBLIC_CALLS_MAX, PUBLIC_METHOD_CALLS_MAX = 100, 40  # of Solana's public endpoints, for one IP address
RATE_USED_SHARE = 0.95  # the rest is for first calls, which a process makes before it knows of a limit
RATE_PACED_SHARE, RATE_BURST_SHARE = 0.82, 0.1  # of a limit: spread evenly over the window, and sent at once
ADVERTISED_LIMIT_KEPT_S, INFERRED_LIMIT_KEPT_S = 60.0, 600.0  # for other processes: from headers, and from a 429
RATE_LIMITED_TRIES = 3
RETRY_AFTER_DEFAULT_S = 1.0
RETRY_AFTER_MAX_S = 60.0
BUDGET_FILE_MAX_BYTES = 16 * 1024**2
BUDGET_LOCK_TRIES = 200
BUDGET_LOCK_RETRY_S = 0.005
LIMITED_POLL_S, LIMITED_POLL_MAX_S = 0.8, 4.0  # between two looks at the same thing, where there is a rate limit
SLOT_FRESH_S, FEES_KEPT_S = 0.4, 20.0  # for how long such an endpoint's last slot and priority fees are reused
# sending
SUBMIT_ATTEMPTS_MAX = 5  # how often a transaction is signed anew after its blockhash expired
SIGNED_KNOWN_MAX = 1_024  # transactions of one key, so that none is taken for an earlier one
GENESIS_READ_S, GENESIS_LOOKS = 10.0, 2
"""How often a process looks whether it is still the same chain, and how often in a row it must be another one."""
CONFIRM_POLL_S = 0.1  # first pause between two looks at a status; each pause is a quarter longer than the last
CONFIRM_POLL_MAX_S = 0.5
CHAIN_RETRY_MAX_S = 2.0  # longest pause of a sender whose cluster does not answer; pauses double
LIMITED_RESEND_POLLS = 2  # as RESEND_POLLS, on an endpoint with a rate limit
EXPIRY_ASKED_AFTER_S = 15.0  # there, a younger blockhash is taken to be valid without asking
RESEND_POLLS = 8  # polls of a transaction's status before the same bytes are sent again: after about two seconds
PRIORITY_FEE_MAX_LAMPORTS = 100_000  # of one transaction, unless the policy says otherwise: 0.0001 SOL
PRICE_AFTER_MISS = 50_000  # micro-lamports a compute unit, at least, once a transaction has expired
PRICE_RAISE_FACTOR = 4  # for each one that has
PRIORITY_FEE_ACCOUNTS_MAX = 128
COMPUTE_UNITS_MAX = 1_400_000
COMPUTE_UNITS_MARGIN_PERCENT = 120
CHECK_IN_ATTEMPTS_MAX = 3  # places on a Roll that a node tries for, when others take the free ones first
DEPLOY_CHUNK_BYTES = 900
DEPLOY_PARALLEL_MAX = 8  # chunks of a program that are under way at once
# job log
JOURNAL_COPY_TRIES_MAX = 20  # how often a journal is copied whose owner changes its files meanwhile
JOURNAL_COPY_RETRY_S = 0.05
JOURNAL_LOCK_TIMEOUT_S = 20.0  # for another process to finish its write, or the move to SQLite
JOURNAL_LOCK_RETRY_S = 0.01
# sizes (bytes)
TRANSACTION_MAX_BYTES = 1232
# client retries (seconds)
CONFIRM_TIMEOUT_S = 30.0  # for which a sender goes on without any answer about its transaction
SEND_TIMEOUT_S = 200.0  # for which it goes on at all: three blockhashes at 400 ms a slot
