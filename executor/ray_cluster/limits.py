"""Timeouts and bounds for the machines of a Ray cluster."""

HEARTBEAT_S = 2.0  # between two reports of the driver, of an agent, and of the node to an agent
SILENCE_MAX_S = 20.0  # after which a machine counts as lost, and the Ray head as unreachable
ORPHANED_S = 60.0  # of silence, after which an agent exits, and the node replaces its driver
CONNECT_MAX_S = 90.0  # for the driver to import Ray and join the cluster
PROBE_MAX_S = 5.0  # for a TCP connection to the Ray head
RECONNECT_S = 5.0
SCHEDULING_MAX_S = 60.0  # for Ray to start an actor; another user may have taken the resources first
AGENT_START_MAX_S = 3_600.0  # the first comparison of each GPU with the CPU takes minutes
STRAGGLERS_S = 60.0  # that a starting node waits for further machines once it has one
RETRY_S = (5.0, 600.0)  # before a machine is tried again: the first pause, and the longest after doubling
CONTROL_MAX_BYTES = 1024**2  # of a message between node and driver
SLOT_RAM_MIN_BYTES = (
    2 * 10**9
)  # a machine gets fewer slots rather than smaller ones; the smallest job asks for 1,024 MB
CACHE_DISK_SHARE = 4  # cached blobs that no session uses take at most a quarter of the space that is otherwise free
MIRRORED_MAX = 16  # checkpoints of one job on the node's disk
MIRROR_PAUSE_MIN_S, MIRROR_RETRY_S = 2.0, 60.0  # between two copies, and after one that failed
MIRROR_PAUSE_FACTOR = 30  # times as long as the last copy took, so that copying takes about 3 % of the time
