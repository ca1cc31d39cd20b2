"""The protocol ids that a contract's buyer, worker and jurors use with each other (docs/internals/protocol.md)."""

# Served by the buyer to the providers of a network with a member list.
# Served by the buyer to nodes that received an award.
ORDER = "/cyx/1/order"
STARTED = "/cyx/1/started"
SCRIPT_CREDENTIALS = "/cyx/1/script-credentials"
# Served by the buyer to its worker.
PROGRESS = "/cyx/1/progress"
UPDATE = "/cyx/1/update"
# Served by the worker.
SHOW = "/cyx/1/show"
CANCEL = "/cyx/1/cancel"
UNPAID = "/cyx/1/unpaid"
ACCEPT = "/cyx/1/accept"
COMPUTED = "/cyx/1/computed"
METRICS = "/cyx/1/metrics"
QUEUE = "/cyx/1/queue"
TURN = "/cyx/1/turn"
SCRIPT_OUTPUT = "/cyx/1/script-output"
SCRIPT_SNAPSHOT = "/cyx/1/script-snapshot"
FILES_RECEIVED = "/cyx/1/received"
SCRIPT_LISTING = "/cyx/1/script-listing"
SCRIPT_FILE = "/cyx/1/script-file"
LENT_FOLDERS = "/cyx/1/lent-folders"
HOSTING = "/cyx/1/hosting"
DOWNLOAD_HINT = "/cyx/1/download-hint"
CONVERSATION = "/cyx/1/chat"
# Buyer and worker serve the order to jurors. Nodes that store a paid claim serve it to the buyer.
JUDGED_ORDER = "/cyx/1/judged-order"
CLAIM_FILE = "/cyx/1/claim-file"
# Served by jurors.
SUMMONS = "/cyx/1/summons"
SHOW_AGAIN = "/cyx/1/show-again"
PREFETCH = "/cyx/1/prefetch"
