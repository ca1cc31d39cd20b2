"""Limits on presence gossip, peer exchange, partition detection and stored peers.

A cell is one shard of the presence topic of an execution class.
"""

from .shared import HEARTBEAT_INTERVAL_MS, HEARTBEAT_LATEST_MS

# scheduler: presence (cells, peer exchange)
CELL_NODES_MAX = 64  # registered nodes of a class that share one cell; a larger class is cut into 2, 4, 8, … shards
CAPABILITIES_PER_INTERVAL = 16  # records per cell and CAPABILITY_INTERVAL_MS; larger cells publish less often
CAPABILITY_STEADY_ROUNDS = 4  # while a record and its cell stay the same, it is published once in so many intervals
NEWCOMER_PAUSES_S = (2.0, 4.0, 8.0)  # delays after which a new node repeats its record for its new connections
CELL_REVIEW_S = 600.0  # interval between checks whether the class needs more cells, with 10 % jitter
CELL_LINGER_S = 720.0  # how long a node keeps publishing to its old cells after resharding
assert CELL_LINGER_S > 1.1 * CELL_REVIEW_S, "a node that reshards late would consider the others dead"
PEERS_WANTED = 8  # target connections within the node's class, or to any nodes if it offers nothing
PEERS_OF_CELL = 4  # target connections within the node's cell, through which presence gossip spreads
DUPLICATE_CHECK_S = 12.0  # delay after startup until a node checks whether another process uses its key
assert 1_000 * DUPLICATE_CHECK_S > HEARTBEAT_LATEST_MS, "the other process might not have sent a heartbeat yet"
DUPLICATE_CHECK_PEERS = 3  # peers that are asked in that check
PEERS_ASKED_MAX = 32  # nodes that one request may ask for by name
DISPLAY_NAME_MAX_CHARS = 40
SLOT_GROUPS_MAX = 8  # kinds of devices that one capability record lists
RECORDS_MAX = 128  # Capability records and heartbeats in one PeersAnswer
LOCATE_ASKED_MAX = 3  # peers in a node's cell that are asked for its address, in addition to bootstrap nodes
LOCATE_RETRY_S = 10.0  # minimum interval between lookups of the same node
EXCHANGE_SHORT_S = 5.0  # interval between peer exchanges while there are too few connections
EXCHANGE_INTERVAL_S = 60.0
EXCHANGE_ALONE_S = 20.0  # the longest interval of a provider whose bootstrap nodes know no other one
EXCHANGE_ALONE_SHARE = 0.2  # until then, the interval is this share of the time that it has been alone
OBSERVER_FORGETS_MS = 90_000  # expiry of a peer at a bootstrap node, which sees it only in peer exchanges
assert OBSERVER_FORGETS_MS > 1_100 * EXCHANGE_INTERVAL_S, "live nodes would be forgotten between two exchanges"
CLOCK_TRUST_MS = HEARTBEAT_INTERVAL_MS  # assumed maximum lag of an author's clock, until a faster record shows less
CLOCK_DRIFT_MS = 1_000  # allowed additional lag per record, so that a clock that was set back recovers
CLOCK_READ_TIMEOUT_S = 5.0  # A slower answer of the chain says too little about the present time.
CLOCK_REVIEW_MIN_S = 1.0  # the pause after a reading of the chain's clock, which doubles while peers dispute ours
CLOCK_REVIEW_MAX_S = 60.0
CLOCK_WARNING_INTERVAL_S = 3_600.0
PROBE_TIMEOUT_S = 2.0
# scheduler: partition detection
SPLIT_MEMORY_MS = 150_000  # retention of our own membership views, longer than the age of any forwarded digest
SPLIT_VIEWS_MAX = 1_024
SPLIT_EVIDENCE_MS = 90_000  # how long a peer's membership digest counts as evidence
assert SPLIT_EVIDENCE_MS > 1_100 * EXCHANGE_INTERVAL_S, "evidence would expire between two peer exchanges"
SPLIT_PERSISTS_MS = 60_000  # how long digests must differ continuously to raise the alarm
assert SPLIT_PERSISTS_MS > 4 * HEARTBEAT_LATEST_MS, "deaths that are noticed one after the other would raise the alarm"
SPLIT_DIFFERING_MIN = 2
SPLIT_SHARE = 4  # at least one in this many reporting nodes must differ
SPLIT_LOSS_WINDOW_MS = 25_000  # nodes lost within this window count as one event
assert SPLIT_LOSS_WINDOW_MS > 2 * HEARTBEAT_LATEST_MS, "the losses of one partition would not fit into the window"
SPLIT_LOSS_MIN = 3
SPLIT_LOSS_SHARE = 3  # losing one in this many nodes of a cell at once is treated as a partition
SPLIT_LOSS_FORGOTTEN_MS = 600_000
SPLIT_CLEARS_MS = 20_000
SPLIT_HEAL_S = 15.0  # interval between peer exchanges during a partition
SPLIT_DIALS_MAX = 4  # nodes from other partitions or earlier runs that each such exchange dials
# scheduler: known peers
PEERS_KEPT_MAX = 256  # responsive peers that a node stores on disk for its next start
PEERS_WRITE_MS = 3_600_000  # minimum interval between writes of a stored peer whose addresses are unchanged
PEER_STALE_MS = 24 * 3_600_000  # silence after which a new peer may replace a stored one
PEER_EXPIRES_MS = 30 * 24 * 3_600_000  # silence after which a stored peer is no longer dialled
