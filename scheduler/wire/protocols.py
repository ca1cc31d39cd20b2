"""Names under which the parties and jurors of a contract answer one another (docs/protocol.md)."""

# the buyer answers those that it has awarded
ORDER = "/cyx/1/order"
STARTED = "/cyx/1/started"
# and its worker
PROGRESS = "/cyx/1/progress"
UPDATE = "/cyx/1/update"
# the worker answers
SHOW = "/cyx/1/show"
CANCEL = "/cyx/1/cancel"
CONVERSATION = "/cyx/1/conversation"
# both parties answer jurors, and the holders of a paid claim answer its buyer
JUDGED_ORDER = "/cyx/1/judged-order"
CLAIM_FILE = "/cyx/1/claim-file"
# jurors answer
SUMMONS = "/cyx/1/summons"
SHOW_AGAIN = "/cyx/1/show-again"
