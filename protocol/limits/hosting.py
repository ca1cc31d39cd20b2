"""Limits on the hub models and adapters that a node serves at a buyer's request."""

ADAPTER_MAX_BYTES = 2 * 1024**3
ADAPTER_RANK_MAX = 256
ADAPTER_LAYERS_MAX = 2_048
TEMPLATE_MAX_CHARS = 65_536
STOP_TOKENS_MAX = 16
HOSTING_POLL_S = 0.5  # how often a buyer asks for the progress
HOSTED_IDLE_S = 3_600.0  # a model is dropped, and its adapter deleted, this long after its last use
HOSTED_MAX = 16  # models that one node prepares or offers
HOSTED_PER_BUYER_MAX = 4  # the keys of a member's home count as one buyer
HOSTED_CONTEXT_MIN = 4_096  # a node takes a smaller quantisation rather than a shorter context
HOSTED_CONTEXT_USUAL = 8_192  # an embedding model's longest context, and what a vision projector has to leave
OUTCOME_KEPT_S = 10.0  # a failure or an unused offer is kept at least this long, so that its buyer can learn of it
BASE_DOWNLOADS_MAX = 2  # base models that a node downloads on demand at the same time
LOOKUPS_MAX = 4  # repositories whose metadata a node reads at the same time
LOOKUP_TIMEOUT_S = 20.0
BRANCH_FRESH_S = 600.0  # how long a node assumes that a branch or tag has not moved
METADATA_MAX_BYTES = 96 * 1024**2  # the configuration, tokenizer and tensor tables of one repository
MEMBER_BYTES_PER_DAY = 200 * 10**9  # downloaded and converted for one member; all strangers share UNPAID_BYTES_PER_DAY
LOOKUP_COST_BYTES = 20 * 10**6  # what reading a repository's metadata takes from that allowance
PREPARATION_COST_BYTES = 250 * 10**6  # what checking and loading a model takes from it
EARLY_CONVERSION_POLL_S = 2.0  # how often a node looks for a training whose base model it can convert
EARLY_CONVERSION_MIN_BYTES = 100 * 10**6  # smaller weights convert in moments, so they wait for a chat
EARLY_DOWNLOAD_MAX_S = 600.0  # how long a node downloads the weights of a fine-tuning that has not arrived
