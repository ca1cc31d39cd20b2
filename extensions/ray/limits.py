"""Timeouts and bounds for the machines of a Ray cluster."""

HEARTBEAT_S = 2.0  # interval of the reports from driver to node, agent to node, and node to agent
SILENCE_MAX_S = 20.0  # after this much silence a machine counts as lost, or the Ray head as unreachable
ORPHANED_S = 60.0  # after this much silence an agent exits, or the node replaces its driver
CONNECT_MAX_S = 90.0  # for the driver to import Ray and join the cluster
PROBE_MAX_S = 5.0  # for a TCP connection to the Ray head
RECONNECT_S = 5.0
SCHEDULING_MAX_S = 60.0  # for Ray to start an actor; another user may have taken the resources first
AGENT_START_MAX_S = 3_600.0  # the first comparison of each GPU with the CPU takes minutes
STRAGGLERS_S = 60.0  # how long a starting node waits for more machines once it has one
RETRY_S = (5.0, 600.0)  # initial and maximum exponential backoff before a machine is retried
CONTROL_MAX_BYTES = 1024**2  # of a message between node and driver
SLOT_RAM_MIN_BYTES = 2 * 10**9
"""A machine gets fewer slots rather than smaller ones. The smallest job asks for 1,024 MB."""
CACHE_DISK_SHARE = 4  # cached blobs that no session uses take at most a quarter of the space that is otherwise free
MIRRORED_MAX = 16  # checkpoints of one job on the node's disk
MIRROR_PAUSE_MIN_S = 2.0  # between two checkpoint copies
MIRROR_RETRY_S = 60.0  # after a failed copy
MIRROR_PAUSE_FACTOR = 30  # pause as a multiple of the last copy's duration, so copying takes about 3 % of the time
