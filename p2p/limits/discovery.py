"""Limits on seed lists, the DHT and mDNS."""

# bootstrap: seed lists
SEEDS_MAX = 64  # addresses per DNS name or signed list
SEED_LOOKUPS_MAX = 16
SEED_DEPTH_MAX = 4  # nesting depth of DNS names
SEED_RECORDS_MAX = 64
DNS_TIMEOUT_S = 5.0
SEED_FILE_MAX_BYTES = 64 * 1024
SEED_LIST_DAYS_MAX = 366
UNIX_S_MAX = 2**40  # the latest time that a seed list may name, in Unix seconds
# discovery: the DHT
DHT_BUCKET_SIZE = 20  # Kademlia's k: bucket size, replicas of a provider record, and results of a lookup
DHT_PARALLEL = 3  # concurrent queries per lookup
DHT_QUERIES_MAX = 32  # queries per lookup; each may open a connection
DHT_QUERY_TIMEOUT_S = 5.0
DHT_LOOKUP_TIMEOUT_S = 30.0
DHT_LINGER_S = 1.0  # how long a lookup's connections stay open afterwards, so that both sides can finish identifying
DHT_NEWCOMERS_MAX = 64  # new peers whose support for the DHT is still being checked
DHT_TABLE_MAX = 512  # peers in all buckets together
DHT_FRESH_S = 3_600.0  # how long a peer that answered keeps its place in a full bucket without a connection
DHT_SUBNET_BUCKET_MAX = 2  # peers from one public /24 (IPv6: /48) per bucket
DHT_SUBNET_TABLE_MAX = 8  # peers from one such subnet in the whole table
DHT_REQUEST_MAX_BYTES = 16 * 1024
DHT_ANSWER_MAX_BYTES = 128 * 1024
DHT_REQUEST_TIMEOUT_S = 5.0  # time allowed to receive a request and send its response
DHT_PROVIDED_KEYS_MAX = 1_024
DHT_PROVIDERS_PER_KEY_MAX = 128
DHT_PROVIDERS_SENT_MAX = 20  # providers per response, sampled at random so that the earliest have no advantage
DHT_PROVIDERS_PER_SUBNET_MAX = 8  # providers per key from one public /24 (IPv6: /64)
DHT_KEYS_PER_PROVIDER_MAX = 8
DHT_PROVIDER_EXPIRES_S = 3_600.0
# discovery: request limits, mDNS and intervals
DISCOVERY_REQUESTS_PER_PEER = (4.0, 64)  # requests per second, and burst size
DISCOVERY_STREAMS_PER_PEER_MAX = 4
DISCOVERY_STREAMS_MAX = 64
DISCOVERY_REJECTS_MAX = 32  # malformed requests before their sender is banned
LAN_NAMES = (1.0, 64)  # announcements resolved per second, and burst size
LAN_RECORDS_MAX = 8_192  # cached mDNS records of all services; beyond this, listening pauses for LAN_PAUSE_S
LAN_PAUSE_S = 60.0
LAN_ASK_TIMEOUT_S = 1.0
LAN_QUEUE_MAX = 64
DISCOVERY_TICK_S = 5.0
WALK_INTERVAL_S = 1_800.0  # interval between lookups of the node's own id
PROVIDE_INTERVAL_S = 1_200.0
assert PROVIDE_INTERVAL_S < DHT_PROVIDER_EXPIRES_S, "live nodes would vanish from the DHT before they advertise again"
SEARCH_FIRST_S = 15.0  # initial interval between searches while peers are scarce; doubles up to SEARCH_LAST_S
SEARCH_LAST_S = 900.0
FOUND_PEERS_MAX = 32  # peers that one search returns for dialling
