"""Cells, peer exchange, the split-network alarm, known peers."""

from .shared import HEARTBEAT_INTERVAL_MS, HEARTBEAT_LATEST_MS

# scheduler: presence (cells, peer exchange)
CELL_NODES_MAX = 64  # registered nodes of a class that share one cell; a larger class is cut into 2, 4, 8, … shards
CAPABILITIES_PER_INTERVAL = 16  # records per CAPABILITY_INTERVAL_MS and cell: in larger ones nodes speak more seldom
NEWCOMER_PAUSES_S = (2.0, 4.0, 8.0)  # after which a new node says its record again: with connections, more hear it
CELL_REVIEW_S = 600.0  # how often a node looks whether its class has outgrown its cells, give or take 10 %
CELL_LINGER_S = 720.0  # how long it then still speaks in the old cells
assert CELL_LINGER_S > 1.1 * CELL_REVIEW_S, "who notices late that its class has grown would take others for dead"
PEERS_WANTED = 8  # connections to nodes of one's own class (of any, for who offers nothing)
PEERS_OF_CELL = 4  # of those, to nodes of one's own cell: presence spreads there, the market among all
ALL_HAVE_SPOKEN_S = 12.0  # after its start a node asks NEAR_ASKED peers whether anybody else speaks under its key
assert 1_000 * ALL_HAVE_SPOKEN_S > HEARTBEAT_LATEST_MS, "another one would not have been heard yet"
NEAR_ASKED = 3
PEERS_ASKED_MAX = 32  # nodes that one request may ask for by name
DISPLAY_NAME_MAX_CHARS = 40
SLOT_GROUPS_MAX = 8  # kinds of devices that one capability record lists
RECORDS_MAX = 128  # Capability records and heartbeats in one PeersAnswer
LOCATE_ASKED_MAX = 3  # nodes of its cell that are asked where a node is, besides bootstrap nodes
LOCATE_AGAIN_S = 10.0  # before the same node is asked for again
EXCHANGE_SHORT_S = 5.0  # between peer exchanges while connections are short
EXCHANGE_INTERVAL_S = 60.0
OBSERVER_FORGETS_MS = 90_000  # silence after which a bootstrap node forgets one: it hears of it in peer exchanges alone
assert OBSERVER_FORGETS_MS > 1_100 * EXCHANGE_INTERVAL_S, "the living would be forgotten between two exchanges"
CLOCK_TRUST_MS = HEARTBEAT_INTERVAL_MS  # an author's clock is so far behind ours at most, until a quicker record tells
CLOCK_DRIFT_MS = 1_000  # by how much a clock may fall behind between two records: one that was put back heals
PROBE_TIMEOUT_S = 2.0
# scheduler: the split-network alarm
SPLIT_MEMORY_MS = 150_000  # how long a view of ours can explain another's digest: older than any that is handed on
SPLIT_VIEWS_MAX = 1_024
SPLIT_EVIDENCE_MS = 90_000  # how long a digest counts
assert SPLIT_EVIDENCE_MS > 1_100 * EXCHANGE_INTERVAL_S, "what only bootstrap nodes tell would count with breaks"
SPLIT_PERSISTS_MS = 60_000  # for how long digests must differ without a break
assert SPLIT_PERSISTS_MS > 4 * HEARTBEAT_LATEST_MS, "deaths that are noticed one after the other would raise the alarm"
SPLIT_DIFFERING_MIN = 2
SPLIT_SHARE = 4  # one in so many of those who said something must differ
SPLIT_LOSS_WINDOW_MS = 25_000  # in which the deaths of one cut are counted together
assert SPLIT_LOSS_WINDOW_MS > 2 * HEARTBEAT_LATEST_MS, "its deaths come within one heartbeat, and are seen in another"
SPLIT_LOSS_MIN = 3
SPLIT_LOSS_SHARE = 3  # one in so many of a cell that falls silent at once is a split, or looks like one
SPLIT_LOSS_FORGOTTEN_MS = 600_000
SPLIT_CLEARS_MS = 20_000
SPLIT_HEAL_S = 15.0  # between peer exchanges while there is something to heal
SPLIT_DIALS_MAX = 4  # nodes of other parts, or of earlier lives, that one such exchange dials
# scheduler: known peers
PEERS_KEPT_MAX = 256  # peers that have answered a node, kept on its disk for its next start
PEERS_WRITE_MS = 3_600_000  # how often a kept peer that answers again is written again, unless its addresses changed
PEER_STALE_MS = 24 * 3_600_000  # silence after which a kept peer gives its place to a newcomer
PEER_EXPIRES_MS = 30 * 24 * 3_600_000  # silence after which a kept peer is not dialled any more
