"""The gateway's limits and timeouts."""

from ..extensions.serving.router.limits import CONNECTIONS_MAX
from ..protocol.limits.compute import DIALOGUE_MAX_BYTES, IMAGES_MAX_BYTES

MODEL_SEARCH_INTERVAL_S = 1.0  # minimum time between network searches for an unknown model
FASTEST_RANKED_MAX = 64  # nodes that are ranked when the fastest is requested
OFFERS_LISTED_MAX = 10  # cheapest offers per model that the dashboard shows
ANSWERS_LISTED_MAX = 200  # recent responses that the dashboard shows
RECEIPTS_MAX = 100_000  # recent responses that have a receipt; each takes 0.5 KB of the journal
OWN_NODES_MAX = 16  # identities of the gateway's home whose earnings it shows
OWN_NODES_TTL_S = 30.0  # how long their balances are cached
BUDGETED_TOKENS_MIN = 4_096  # a contract's budget may lower the output limit that a client has set, but not below this
GATEWAY_BODY_MAX_BYTES = 1024 * 1024  # for a request without a prompt
PROMPT_BODY_MAX_BYTES = 32 * 1024 * 1024
assert PROMPT_BODY_MAX_BYTES > 3 * DIALOGUE_MAX_BYTES, "the longest dialogue would not fit with JSON escapes"
assert PROMPT_BODY_MAX_BYTES > IMAGES_MAX_BYTES * 4 // 3, "the largest images would not fit as base64"
PROMPT_BYTES_PER_TOKEN_MAX = 16  # a prompt with more bytes per token of context is refused without asking a node
PROMPT_UNCHECKED_BYTES = 192 * 1024  # a smaller prompt is always left to the node, which counts exactly
KEEP_ALIVE_INTERVAL_S = 10.0  # between the events of a stream while the model's output is withheld
BODY_TIMEOUT_S = 30.0  # for receiving a request's body
DISCARD_TIMEOUT_S = 5.0  # for discarding the rest of a body that is too large
SEND_TIMEOUT_S = 10.0  # for a client to accept the next 64 KB of a response
GATEWAY_REQUESTS_MAX = 256  # concurrent requests
FILE_MAX_BYTES = 128 * 1024 * 1024  # per upload
UPLOAD_TIMEOUT_S = 600.0
FILES_MAX_BYTES = 1024 * 1024 * 1024  # storage quota per key
assert FILES_MAX_BYTES > 2 * FILE_MAX_BYTES, "a result would not fit beside its input file"
RECORDS_MAX = 2_000  # per key, for each of files, batches and runs
PAGE_MAX = 10_000  # records that one request may list
EVENTS_MAX = 1_000  # approximate number of training steps that OpenAI's API lists as events
GRAPH_CAPTURE_TIMEOUT_S = 300.0  # for fetching the dataset and capturing the job
FINETUNING_CAPTURE_TIMEOUT_S = 6 * 3_600.0  # It may download the base model.
PREVIEW_PROCESSES_MAX = 2  # Each holds PyTorch and a tokenizer, so further previews wait.
PREVIEW_STOP_TIMEOUT_S = 2.0  # A process that takes longer to abandon a preview is killed.
FORM_IDLE_S = 600.0  # A preview, its process or a quote is dropped if nobody has asked for it for this long.
FORM_TASKS_MAX = 6  # per key, for each of previews and quotes
QUOTE_TOLERANCE_PERCENT = 10  # A quote is not started if live prices have risen by more.
MULTI_NODE_RUNS_MAX = 2  # Each keeps its model in memory until it ends, so further ones wait.
BATCH_LINES_MAX = 50_000  # requests of one batch
BATCH_CONCURRENCY = 16  # concurrent requests per batch
assert BATCH_CONCURRENCY < CONNECTIONS_MAX, "one batch would block all other requests"
BATCH_RETRY_DELAYS_S = (1.0, 10.0, 60.0)  # backoff for a batch request that failed temporarily
BATCH_WINDOW_S = 86_400  # after this time a batch expires with its partial results
DRAFT_MAX_BYTES = 2 * 1024 * 1024  # a form, graph or chat of the studio
DRAFTS_MAX = 200  # per key
DRAFTS_MAX_BYTES = 64 * 1024 * 1024  # per key
TICKET_TTL_S = 60.0  # how long a download link is valid
KEY_TICKETS_MAX = 32  # unused download links per key
KEYS_MAX = 256
KEY_CACHE_TTL_S = 3_600.0  # how long an API key's record is cached
KEY_RATE_MAX = 100_000  # requests in a minute
CHOICES_MAX = 32  # responses per request, over all its prompts
TEXTS_MAX = 2_048  # texts per embedding request
EMBEDDING_BATCH_BYTES = 32 * 1024
"""The text that a worker embeds at a time, unless one text is longer. A contract must cover a token per byte."""
EMBEDDING_BATCHES = 128
"""A large request has larger batches, and at most about twice this many. Each adds its receipt's id to the response's
headers, of which Node.js accepts 16 KiB."""
SCRIPT_LOG_TIMEOUT_S = 10.0  # how long the studio waits for the log of a script that is on its worker
