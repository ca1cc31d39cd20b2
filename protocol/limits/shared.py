"""Limits that all packages share: message sizes, clock tolerances, counts, amounts and timeouts."""

# sizes (bytes)
ID_BYTES = 32
SIGNATURE_BYTES = 64
GOSSIP_MESSAGE_MAX_BYTES = 64 * 1024
GOSSIP_RECORDS_MAX = 16  # envelopes of one author in one gossip message of at most GOSSIP_MESSAGE_MAX_BYTES
GOSSIP_RECORDS_KNOWN_MAX = 4_096  # records remembered per topic to detect duplicates
GOSSIP_WINDOW_S = 0.02  # how long a non-urgent record waits to be bundled with others
RESPONSE_MAX_BYTES = 4 * 1024 * 1024
FRAME_MAX_BYTES = 256 * 1024
BLOB_CHUNK_BYTES = 128 * 1024
BLOB_FRAME_TIMEOUT_S = 20.0  # a stream is dropped if its peer reads no chunk for this long
STATE_MAX_BYTES = 512 * 1024**2
SPEC_MAX_BYTES = 512 * 1024
assert BLOB_CHUNK_BYTES <= FRAME_MAX_BYTES, "no chunk of a blob could be sent"
assert SPEC_MAX_BYTES < RESPONSE_MAX_BYTES, "a worker could not be told of a large order"
# codec
MAX_DEPTH = 12
MAX_ITEMS = 1024
TEXT_MAX_CHARS = 512
ADDRESSES_MAX = 8
ADDRESS_MAX_CHARS = 256
# clock and lifetimes (milliseconds unless named otherwise)
CLOCK_SKEW_MS = 30_000
HEARTBEAT_INTERVAL_MS = 10_000
HEARTBEAT_LATEST_MS = 11 * HEARTBEAT_INTERVAL_MS // 10
"""The longest heartbeat interval, with 10 % jitter. A node that missed a heartbeat declares its sender dead at most two
such intervals before other nodes do."""
CAPABILITY_INTERVAL_MS = 30_000
DEAD_AFTER_MS = 30_000
assert 2 * HEARTBEAT_LATEST_MS < DEAD_AFTER_MS, "one lost heartbeat would make a live node dead"
PROGRESS_INTERVAL_MS = 100
STATUS_DIGEST_INTERVAL_MS = 5_000
# counts
PEERS_KNOWN_MAX = 4096
PEER_EXCHANGE_MAX = 32
INBOUND_STREAMS_MAX = 320
# money
MICRO = 1_000_000
AMOUNT_MAX = (1 << 63) // 10_000  # largest amount in micro-CYX: no product with basis points overflows 64 bits
# client retries (seconds)
REQUEST_TIMEOUT_S = 10.0
STREAM_IDLE_TIMEOUT_S = 30.0
SHUTDOWN_TIMEOUT_S = 2.0
# chain
SLOT_MS = 400
"""Solana's original slot time, used by the local chain and by announcements that state none. Timeouts use the measured
`Ledger.slot_ms`, which is capped at this value to err on the safe side."""
SLOT_MS_MIN = 50
SLOT_MS_UNMEASURED = 200  # the shortest that Solana plans (SIMD-0525)
SLOT_HASHES_MAX = 512
