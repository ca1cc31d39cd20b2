"""Limits on the hub models and adapters that a node serves at a buyer's request."""

ADAPTER_MAX_BYTES = 2 * 1024**3
ADAPTER_RANK_MAX = 256
ADAPTER_LAYERS_MAX = 2_048
TEMPLATE_MAX_CHARS = 65_536
STOP_TOKENS_MAX = 16
HOSTING_POLL_S = 0.5  # how often a buyer asks for the progress
HOSTED_IDLE_S = 3_600.0  # a model is dropped, and its adapter deleted, this long after its last use
