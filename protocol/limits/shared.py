"""What every part keeps to: sizes of messages, clocks, counts, money, patience."""

# sizes (bytes)
ID_BYTES = 32
SIGNATURE_BYTES = 64
GOSSIP_MESSAGE_MAX_BYTES = 64 * 1024
GOSSIP_RECORDS_MAX = 16  # envelopes of one author in one gossip message of at most GOSSIP_MESSAGE_MAX_BYTES
GOSSIP_RECORDS_KNOWN_MAX = 4_096  # records of one topic that are recognised when they come again in another message
GOSSIP_WINDOW_S = 0.02  # how long a record that is in no hurry waits for others that may share its message
RESPONSE_MAX_BYTES = 4 * 1024 * 1024
FRAME_MAX_BYTES = 256 * 1024
BLOB_CHUNK_BYTES = 128 * 1024
BLOB_FRAME_TIMEOUT_S = 20.0  # a peer that takes no chunk of a blob for so long loses the stream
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
"""After the one before, with its jitter of 10 %. Who missed one notices a death at most twice this before others."""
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
"""Solana's original slot time: that of the local chain, and of an announce that names none. Waits go by the measured
`Ledger.slot_ms`, which takes slower slots for this, the safe error."""
SLOT_MS_MIN = 50
SLOT_MS_UNMEASURED = 200  # the shortest that Solana plans (SIMD-0525)
SLOT_HASHES_MAX = 512
