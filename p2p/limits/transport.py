"""Limits on streams, gossip, bans and inbound connections."""

from ...protocol.limits.conversation import CONVERSATIONS_MAX
from ...protocol.limits.data import SERVED_PER_PEER_MAX
from ...protocol.limits.deal import ALIVE_INTERVAL_S, REPORT_S
from ...protocol.limits.scripts import INPUT_BLOBS_MAX, LOG_MAX_BYTES, LOG_PIECE_BYTES
from ...protocol.limits.shared import (
    CLOCK_SKEW_MS,
    DEAD_AFTER_MS,
    HEARTBEAT_INTERVAL_MS,
    INBOUND_STREAMS_MAX,
    SHUTDOWN_TIMEOUT_S,
    STREAM_IDLE_TIMEOUT_S,
)

# transport (the p2p package)
GOSSIP_RECORD_BYTES = 16 * 1024  # for rate limits, a larger record counts as several
REQUEST_MAX_BYTES = 1024 * 1024
PEERS_CONNECTED_MAX = 64
PEERS_REMEMBERED_MAX = 512  # peers, the connected ones included, whose keys, protocols and addresses libp2p keeps
STREAMS_SHARE = 3
"""A peer's inbound streams are limited to a third of the free ones, so a few peers cannot take them all."""
STREAMS_PER_PEER_MAX = INBOUND_STREAMS_MAX // (1 + STREAMS_SHARE)  # the resulting limit for a sole peer
assert CONVERSATIONS_MAX < STREAMS_PER_PEER_MAX, "a gateway could not have as many conversations as a node sells"
STREAMS_OF_ANY_KIND_MAX = 512
"""The limit on inbound streams including gossip, discovery, relays, libp2p's own protocols, and streams whose protocol
is still being negotiated."""
assert SERVED_PER_PEER_MAX < STREAMS_PER_PEER_MAX, "blob requests would be reset instead of getting BUSY"
WINDOW_WAIT_S = 60.0  # how long a sender waits for a paused reader before the stream counts as broken
STREAM_WINDOW_MAX_BYTES = 16 * 1024 * 1024  # unread bytes that one stream may hold in memory
WINDOW_GROWTH_MAX_BYTES = 192 * 1024 * 1024
"""What all windows may hold beyond their first 256 KiB. With those, the bound is 320 MiB, and 80 MiB for one peer."""
WINDOW_UPDATE_BYTES = 256 * 1024  # a sender learns at least this often that its data is being read
ROUND_TRIP_MIN_S = 0.002  # assumed for shorter round trips, where the two event loops cause most of the delay
MUXER_FRAME_MAX_BYTES = 1024 * 1024
MEMORY_WINDOW_BYTES = 1024 * 1024  # the fixed window of an in-memory stream
CONNECTION_WRITE_TIMEOUT_S = 30.0
REQUEST_HANDLER_TIMEOUT_S = 120.0
REQUEST_WATCH_S = 0.5
RESET_TIMEOUT_S = 1.0
PROTOCOL_MAX_CHARS = 128
TOPIC_MAX_CHARS = 128
KEEPALIVE_INTERVAL_S = 10.0
assert KEEPALIVE_INTERVAL_S < STREAM_IDLE_TIMEOUT_S, "a healthy stream would break whenever it is idle"
PING_INTERVAL_S = 4.0  # interval between checks of a connection, and between pings of a silent peer
PING_AFTER_S = 12.0  # silence before the first ping; after less, pings would fill the gaps between two heartbeats
CONNECTION_SILENCE_MAX_S = 20.0  # silence that ends a connection; checked every PING_INTERVAL_S
assert 1_000 * (CONNECTION_SILENCE_MAX_S + PING_INTERVAL_S) < DEAD_AFTER_MS, (
    "presence would take a peer for dead before its connection is closed"
)
GOSSIP_GRAFTS = 2  # peers that a node chooses for its mesh; about as many others choose it
GOSSIP_FEW_PEERS = 4  # a node with at most this many subscribers grafts them all
GOSSIP_OFFER_AFTER_S = 0.2  # minimum age of an offered message, so that peers do not request what the mesh is bringing
GOSSIP_REPLAYED_HEARTBEATS = 3  # a new subscriber is offered the messages of this many heartbeats
GOSSIP_HEARTBEAT_S = 1
GOSSIP_RESUBSCRIBE_S = 30.0  # interval for resending subscriptions, since a peer that missed one forwards nothing
GOSSIP_STEADY_ROUNDS = 10  # While peers and topics are unchanged, subscriptions are resent once in so many intervals.
GOSSIP_OUTBOUND_QUEUE_MAX = 1024
GOSSIP_OUTBOUND_MAX_BYTES = 4 * 1024 * 1024  # queued bytes per peer; further messages are dropped and counted
GOSSIP_STALL_S = 30.0  # a peer that reads no queued gossip for this long is disconnected
GOSSIP_RETRY_S = 10.0  # delay before reopening a gossip stream that the peer has reset
GOSSIP_ENVELOPE_MAX_BYTES = 512  # a message's metadata: author, sequence number, topic, key and signature
GOSSIP_SEEN_IDS_MAX = 32_768
GOSSIP_SEEN_S = 120.0  # how long duplicates are detected, unless GOSSIP_SEEN_IDS_MAX newer messages arrive
assert 1_000 * GOSSIP_SEEN_S > 2 * CLOCK_SKEW_MS, "a message could go round again as a new one while its date is valid"
GOSSIP_CACHE_MAX_BYTES = 16 * 1024 * 1024  # recent messages kept for peers that ask for what they missed
GOSSIP_STREAMS_PER_PEER_MAX = 4
GOSSIP_JOINS_PER_PEER = (5.0, 256)  # subscriptions per second, and burst size; each resends recent messages
GOSSIP_CONTROL_QUEUE_MAX = 64  # control messages of one peer that wait to be handled
GOSSIP_CONTROL_ENTRIES_MAX = 64  # entries of each type in a control message; further ones are ignored
GOSSIP_CONTROL_IDS_MAX = 2_048
GOSSIP_ANSWER_MAX_BYTES = 1024 * 1024  # total size of the messages that one control message may request
GOSSIP_BACKOFF_MAX_S = 600
GOSSIP_BACKOFFS_MAX = 256  # graft backoffs per topic, including those of disconnected peers
CONNECTION_BACKLOG_BYTES = 256 * 1024  # writers block while a connection has more unsent bytes than this
CONNECTION_READ_BYTES = 64 * 1024
GOSSIP_REJECTS_MAX = 32  # messages that our validators reject before their forwarder is banned
BAN_FIRST_MS = 3_600_000  # a peer's first ban; each further one is twice as long
BAN_MAX_MS = 7 * 24 * 3_600_000
BAN_MEMORY_MS = 7 * 24 * 3_600_000  # how long an expired ban still lengthens the next one
GOSSIP_PER_AUTHOR = {"presence": (1.0, 32), "market": (20.0, 256), "trade": (20.0, 256), "jobs": (1.0, 16)}
"""Records per second and burst size for one author, by kind of topic. "presence" allows heartbeats in up to seven
cells. "market" allows two records per job at ten jobs per second. "trade" allows twenty bids or announcements per
second, where each announcement makes FIRST_ASKED nodes bid."""
assert GOSSIP_PER_AUTHOR["presence"][0] > 7 * 1_000 / HEARTBEAT_INTERVAL_MS, (
    "honest heartbeats would be dropped as a flood"
)
GOSSIP_PER_AUTHOR_ELSEWHERE = (100.0, 1024)  # the shared limit for all other kinds of topic
GOSSIP_PER_FORWARDER = (500.0, 4096)  # records per second and burst size, across all topics and authors
GOSSIP_ABUSE = 4  # beyond this multiple of its rate limit, an author's direct messages count as rejected
PEERS_BANNED_MAX = 1024
DENY_LIST_MAX = 65_536
DENY_LIST_POLL_S = 1.0
# transport: admission
INBOUND_CONNECTIONS_MAX = 2 * PEERS_CONNECTED_MAX  # established and pending connections
TRIM_WATERMARKS = {PEERS_CONNECTED_MAX: 60.0, 3 * PEERS_CONNECTED_MAX // 2: 5.0}
"""Above each of these numbers of connections, those that have been idle for so many seconds are closed."""
TRIM_INTERVAL_S = 1.0
TRIM_GRACE_S = dict.fromkeys(("/cyx/1/progress", "/cyx/1/update"), 3 * (ALIVE_INTERVAL_S + REPORT_S))
"""How long a connection counts as used after a stream, by protocol. These carry the reports of a running contract."""
CONNECTIONS_SHARE = 3
"""A host's connections are limited to a third of the free ones, so a few hosts cannot take them all. A host is an IPv4
address or an IPv6 /64, and loopback is exempt."""
CONNECTIONS_PER_HOST_MAX = INBOUND_CONNECTIONS_MAX // (1 + CONNECTIONS_SHARE)  # the resulting limit for a sole host
CONNECTIONS_PER_HOST = (4.0, CONNECTIONS_PER_HOST_MAX)
"""New connections per second from one host, and burst size. A handshake costs about 30 ms of CPU."""
STREAMS_PER_PEER = {
    "/cyx/1/peers": (2.0, 40),
    "/cyx/1/members": (10.0, 40),
    "/cyx/1/dial-back": (0.1, 4),
    "/cyx/1/upgrade": (0.1, 8),
    "/cyx/1/data": (200.0, INPUT_BLOBS_MAX + 1),  # Each blob of a script's folder or result takes a stream.
    "/cyx/1/script-output": (100.0, 2 * LOG_MAX_BYTES // LOG_PIECE_BYTES),
    "/cyx/1/show": (100.0, 400),
    "/cyx/1/show-again": (100.0, 400),
    "/cyx/1/summons": (0.5, 16),
    "/cyx/1/warning": (0.5, 16),
}
"""New streams per second from one peer, and burst size, by protocol."""
STREAMS_PER_PEER_ELSEWHERE = (20.0, 100)
DRAIN_TIMEOUT_S = 3.0  # time for a stopping bootstrap node to finish its open requests
STOP_TIMEOUT_S = 5.0  # time from the stop signal until the process exits
assert DRAIN_TIMEOUT_S + SHUTDOWN_TIMEOUT_S <= STOP_TIMEOUT_S, "a stopping node could not close its connections"
# store
DISK_SPARE_BYTES = 512 * 1024**2  # disk space that the blob store leaves free
SPACE_COUNTED_BLOBS_MAX = 100  # a store with more blobs does not count its free space for every chunk,
SPACE_RECOUNT_MS = 1_000  # but after this time,
SPACE_ALLOWANCE_DIVISOR = 8  # or when this fraction of what was free has been written
