"""Streams, gossip, bans, and who may come in."""

from ...protocol.limits.conversation import TALKS_MAX
from ...protocol.limits.data import SERVED_PER_PEER_MAX
from ...protocol.limits.shared import (
    CLOCK_SKEW_MS,
    DEAD_AFTER_MS,
    HEARTBEAT_INTERVAL_MS,
    INBOUND_STREAMS_MAX,
    SHUTDOWN_TIMEOUT_S,
    STREAM_IDLE_TIMEOUT_S,
)

# transport (the p2p package)
GOSSIP_RECORD_BYTES = 16 * 1024  # what one record may weigh where gossip is rationed; a heavier one counts for several
REQUEST_MAX_BYTES = 1024 * 1024
PEERS_CONNECTED_MAX = 64
PEERS_REMEMBERED_MAX = 512  # peers, the connected ones included, whose keys, protocols and addresses libp2p keeps
STREAMS_SHARE = 3
"""A peer may hold a third of as many inbound streams as are still free: so a few peers cannot shut out the others."""
STREAMS_PER_PEER_MAX = INBOUND_STREAMS_MAX // (1 + STREAMS_SHARE)
"""What that comes to for one peer while nobody else has any; INBOUND_STREAMS_MAX bounds all together."""
assert TALKS_MAX < STREAMS_PER_PEER_MAX, "a gateway could not have as many conversations as a node sells"
STREAMS_OF_ANY_KIND_MAX = 512
"""As INBOUND_STREAMS_MAX, with gossip, discovery, relays, what libp2p asks by itself, and streams whose protocol is not
known yet."""
assert SERVED_PER_PEER_MAX < STREAMS_PER_PEER_MAX, "nobody who asks for blobs would be told to wait"
WINDOW_WAIT_S = 60.0  # how long a sender waits for a paused reader before the stream counts as broken
STREAM_WINDOW_MAX_BYTES = 1024 * 1024  # unread bytes that one stream may hold in memory
CONNECTION_WRITE_TIMEOUT_S = 30.0
REQUEST_HANDLER_TIMEOUT_S = 120.0
REQUEST_WATCH_S = 0.5
RESET_TIMEOUT_S = 1.0
PROTOCOL_MAX_CHARS = 128
TOPIC_MAX_CHARS = 128
KEEPALIVE_INTERVAL_S = 10.0
assert KEEPALIVE_INTERVAL_S < STREAM_IDLE_TIMEOUT_S, "a healthy stream would break whenever nobody speaks"
PULSE_INTERVAL_S = 4.0  # a peer that has said nothing for so long is asked whether it lives
CONNECTION_SILENCE_MAX_S = 16.0  # silence that ends a connection; it is looked at every PULSE_INTERVAL_S
assert 1_000 * (CONNECTION_SILENCE_MAX_S + PULSE_INTERVAL_S) < DEAD_AFTER_MS, (
    "presence would take a peer for dead before its connection is closed"
)
GOSSIP_DEGREE = 6
GOSSIP_DEGREE_LOW = 4
GOSSIP_DEGREE_HIGH = 12
GOSSIP_HEARTBEAT_S = 1
GOSSIP_JOINED_AGAIN_S = 30.0
"""After which a node says again which topics it has joined: a peer that has missed it would send it nothing."""
GOSSIP_OUTBOUND_QUEUE_MAX = 1024
GOSSIP_OUTBOUND_MAX_BYTES = 4 * 1024 * 1024
"""Of all messages that wait for one peer; what does not fit is dropped and counted."""
GOSSIP_STALL_S = 30.0  # a peer that takes no gossip for so long, while some waits for it, is disconnected
GOSSIP_RETRY_S = 10.0  # before a gossip stream is opened again that its peer has reset
GOSSIP_ENVELOPE_MAX_BYTES = 512
"""What a signed message weighs beside its data: author, number, topic, key and signature."""
GOSSIP_SEEN_IDS_MAX = 32_768
GOSSIP_SEEN_S = 120.0
"""How long a message is recognised when it comes again, unless GOSSIP_SEEN_IDS_MAX newer ones came."""
assert 1_000 * GOSSIP_SEEN_S > 2 * CLOCK_SKEW_MS, "a message could go round again as a new one while its date is valid"
GOSSIP_CACHE_MAX_BYTES = 16 * 1024 * 1024  # recent messages kept for peers that ask for what they missed
GOSSIP_STREAMS_PER_PEER_MAX = 4
GOSSIP_JOINS_PER_PEER = (5.0, 256)
"""Topics that one peer may join, a second and at once: each time it is sent the topic's recent messages."""
GOSSIP_CONTROL_QUEUE_MAX = 64  # control messages of one peer that wait to be handled
GOSSIP_CONTROL_ENTRIES_MAX = 64
"""Grafts, prunes and announcements, each, in one control message; the rest of them is passed over."""
GOSSIP_CONTROL_IDS_MAX = 2_048
GOSSIP_ANSWER_MAX_BYTES = 1024 * 1024  # of the messages that one control message may ask for
GOSSIP_BACKOFF_MAX_S = 600
GOSSIP_BACKOFFS_MAX = 256  # peers of a topic, gone ones as well, that are remembered for not to be grafted yet
CONNECTION_BACKLOG_BYTES = 256 * 1024  # of one connection: writers wait while more than this waits for the socket
CONNECTION_READ_BYTES = 64 * 1024
GOSSIP_REJECTS_MAX = 32  # messages that our validators reject before their forwarder is banned
BAN_FIRST_MS = 3_600_000  # a peer's first ban; each further one is twice as long
BAN_MAX_MS = 7 * 24 * 3_600_000
BAN_MEMORY_MS = 7 * 24 * 3_600_000  # after its end a ban still counts for the length of the next
GOSSIP_PER_AUTHOR = {"presence": (1.0, 32), "market": (20.0, 256), "trade": (20.0, 256), "jobs": (1.0, 16)}
"""Records a second, and at once, that one author may gossip, by kind of topic. Presence: heartbeats in up to seven
cells. Market: two records a job and node, for ten jobs a second in one class. Trade: a bid for each of twenty jobs a
second; or as many announces, of which each makes FIRST_ASKED nodes bid."""
assert GOSSIP_PER_AUTHOR["presence"][0] > 7 * 1_000 / HEARTBEAT_INTERVAL_MS, (
    "honest heartbeats would be dropped as a flood"
)
GOSSIP_PER_AUTHOR_ELSEWHERE = (100.0, 1024)  # as GOSSIP_PER_AUTHOR, of all topics of other kinds together
GOSSIP_PER_FORWARDER = (500.0, 4096)
"""Records a second, and at once, of all topics and authors that one peer may hand us."""
GOSSIP_GROSS = 4
"""How many times its rate an author may hand us of its own before each further message counts as rejected."""
PEERS_BANNED_MAX = 1024
DENY_LIST_MAX = 65_536
DENY_LIST_POLL_S = 1.0  # how often a node looks whether its operator's deny list has changed
# transport: who may come in
INBOUND_CONNECTIONS_MAX = 2 * PEERS_CONNECTED_MAX  # inbound connections that stand or are being made
CONNECTIONS_SHARE = 3
"""A host may hold a third of as many as are still free: a few cannot shut out the others. It is an IP address, or an
IPv6 /64; loopback is not bounded by itself."""
CONNECTIONS_PER_HOST_MAX = INBOUND_CONNECTIONS_MAX // (1 + CONNECTIONS_SHARE)
"""What that comes to for one host while nobody else is there."""
CONNECTIONS_PER_HOST = (4.0, CONNECTIONS_PER_HOST_MAX)
"""New connections a second from one host, and how many at once: a handshake costs some 30 ms of CPU."""
STREAMS_PER_PEER = {
    "/cyx/1/peers": (2.0, 40),
    "/cyx/1/dial-back": (0.1, 4),
    "/cyx/1/upgrade": (0.1, 8),
    "/cyx/1/show": (100.0, 400),
    "/cyx/1/show-again": (100.0, 400),
    "/cyx/1/summons": (0.5, 16),
    "/cyx/1/warning": (0.5, 16),
}
"""Streams a second that one peer may open by protocol, and how many at once."""
STREAMS_PER_PEER_ELSEWHERE = (20.0, 100)
DRAIN_TIMEOUT_S = 3.0  # how long an ending bootstrap node finishes what it was asked before it hangs up
STOP_TIMEOUT_S = 5.0  # from the signal to the end of the process
assert DRAIN_TIMEOUT_S + SHUTDOWN_TIMEOUT_S <= STOP_TIMEOUT_S, "an ending node would be cut off before it has hung up"
# store
DISK_SPARE_BYTES = 512 * 1024**2  # left free on the disk for everything else that its owner does
