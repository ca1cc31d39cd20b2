"""Names under which the parties and jurors of a contract answer one another (docs/protocol.md)."""

# the buyer answers those that it has awarded
ORDER, STARTED = "/cyx/1/order", "/cyx/1/started"
# and its worker
PROGRESS, UPDATE = "/cyx/1/progress", "/cyx/1/update"
# the worker answers
SHOW, CANCEL, CONVERSATION = "/cyx/1/show", "/cyx/1/cancel", "/cyx/1/conversation"
# both parties answer jurors, and the holders of a paid claim answer its buyer
JUDGED_ORDER, CLAIM_FILE = "/cyx/1/judged-order", "/cyx/1/claim-file"
# jurors answer
SUMMONS, SHOW_AGAIN = "/cyx/1/summons", "/cyx/1/show-again"
