"""The router's limits and timeouts, which hold for the gateway, chats, evaluations and jobs alike."""

from ....protocol.limits.conversation import ANSWER_SILENT_S, CONVERSATION_IDLE_S, FIRST_TOKEN_S

CONNECTIONS_MAX = 64  # open contracts per model, and thus concurrent requests for it
CONCURRENT_PURCHASES_MAX = 4
CONNECTION_IDLE_S = 300.0  # an idle contract is closed after this time
assert CONNECTION_IDLE_S < CONVERSATION_IDLE_S, "workers would end contracts that the router still relies on"
CONNECTION_WAIT_S = 120.0  # how long a request waits while no contract is open
SETTLEMENT_GRACE_S = 30.0
"""How long a worker may stay busy after its contract ends. Failed purchases are retried during this time."""
CACHED_WORKER_WAIT_S = 5.0  # how long a request waits for a new contract with a worker that it prefers
BUY_RETRY_INTERVAL_S = 1.0
SOLD_OUT_S = 60.0  # how long a pool stops growing after a purchase has failed
assert BUY_RETRY_INTERVAL_S < SETTLEMENT_GRACE_S < CONNECTION_WAIT_S, "requests would time out before a worker is free"
WORKERS_TRIED_MAX = 4  # workers tried in turn for one response
FAILED_WORKER_COOLDOWN_S = 10.0  # how long a failed worker ranks last; IGNORED_S applies if it lied or stalled
NEXT_TOKEN_TIMEOUT_S = 30.0  # a worker that pauses this long during a response is replaced
assert NEXT_TOKEN_TIMEOUT_S < ANSWER_SILENT_S, "the conversation would time out first"
FIRST_TOKEN_TIMEOUT_S = 2 * ANSWER_SILENT_S  # a worker that sends no token in this time is replaced
assert FIRST_TOKEN_TIMEOUT_S > FIRST_TOKEN_S, "a worker would count as stalled while it loads the model or prompt"
STOP_RETRY_INTERVAL_S = 0.5
STOP_TIMEOUT_S = 10.0  # how long the worker of a cancelled job has to end its response
SPOT_CHECK_ONE_IN = 8  # one response in this many is verified by another node
LATENCY_SAMPLES = 9  # recent responses from which a node's latency is estimated
THROUGHPUT_TOKENS_MIN = 16  # shorter responses do not count towards throughput
LATENCY_TTL_S = 3_600.0  # older measurements are ignored
LATENCY_ENTRIES_MAX = 1_024  # (model, node) pairs whose latency is tracked
