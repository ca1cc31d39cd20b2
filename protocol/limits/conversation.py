"""Limits on conversations, in which one contract covers many prompts without a jury."""

from .compute import (
    ANSWERS_MAX_BYTES,
    DIALOGUE_MAX_BYTES,
    IMAGES_MAX_BYTES,
    MODEL_SERVER_BUSY_S,
    MODEL_SERVER_SILENCE_S,
    PREDICT_MAX,
    TURNS_MAX,
)
from .shared import BLOB_CHUNK_BYTES, MAX_ITEMS
from .trade import UNITS_MAX

TOKEN_UNITS_MAX = 10_000  # units that one token may count for
assert TOKEN_UNITS_MAX * 100_000 < UNITS_MAX, "a contract would not hold a conversation of 100,000 tokens"
PIECE_MAX_CHARS = 4_096
PIECE_TOKENS_MAX = 4_096
PIECE_LOGPROBS_MAX = 32  # positions whose log probabilities fit one frame
PIECES_MAX = 2 * PREDICT_MAX  # chunks per response; a token with a long text takes several
PIECE_INTERVAL_S = 0.05  # a fast model sends several tokens in each chunk, and none waits longer than this
REPLY_MAX_BYTES = ANSWERS_MAX_BYTES  # size of a response that is sent for verification
OUTPUT_MAX_CHARS = 16 * PREDICT_MAX  # text, reasoning and calls of one response
REQUEST_MAX_BYTES = DIALOGUE_MAX_BYTES + IMAGES_MAX_BYTES + REPLY_MAX_BYTES + 256 * TURNS_MAX  # an encoded prompt
REQUEST_ITEMS_MAX = 5 * TURNS_MAX  # containers in an encoded prompt
WHOLE_PROMPT_MAX_BYTES = 8 * MAX_ITEMS  # a larger prompt could have too many containers, and is sent in parts
PART_BYTES = BLOB_CHUNK_BYTES
BATCH_TASKS_MAX = 128  # prompts that one signature pays for
BATCH_MAX_BYTES = 8 * REQUEST_ITEMS_MAX  # a larger batch could have too many containers
BATCH_TOKEN_MAX_S = 5.0  # the longest time per output token for which a buyer waits in a batch
BATCH_STOP_GRACE_S = 20.0  # how long the running responses of a stopped batch may take to finish, on an open network
REQUESTS_HELD_MAX_BYTES = 256 * 1024**2  # total size of the prompts of several parts that a node holds in memory
UNCOUNTED_CHARS_PER_TOKEN = 6  # bills a prompt whose server reported no count; English has about 4
MARKUP_TOKENS_MAX = 32  # billable tokens for the markup around a tool call or the reasoning
UNBILLED_TOKENS_MAX = 16_384  # input tokens above the billable ones that a buyer believes, per prompt and per image
SILENT_TOKENS_MAX = 8  # tokens that may add no text: control tokens, and an incomplete character
SIGNING_TIMEOUT_S = 60.0  # time after a response in which the buyer must sign for it, reconnecting if necessary
CONVERSATIONS_MAX = 64  # concurrent conversations on one node
CONVERSATION_IDLE_S = 600.0  # the worker closes the contract after this long without a prompt
IDLE_RESERVATION_S = 15.0
"""How long a node reserves capacity for an idle buyer. Afterwards the buyer can continue only until another buyer takes
that capacity."""
RESPONSE_GRACE_S = 120.0  # how long a job whose turn has come waits for the responses in progress
TURN_POLL_S = 2.0  # how often a buyer asks for its turn, which also keeps its place in the queue
TURN_KEPT_S = 30.0  # a node drops the place of a buyer that has not asked for this long
TURN_MAX_S = 1_800.0  # after this long, an evaluation queues again if another job waits
STATED_WAIT_MIN_MS = 30_000  # a busy node states no shorter wait, so that the buyer waits for its bid
ANSWER_SILENT_S = 150.0  # a buyer abandons a worker that sends nothing for this long
assert ANSWER_SILENT_S > MODEL_SERVER_BUSY_S + MODEL_SERVER_SILENCE_S, "a worker that waits would be given up"
MODEL_LOAD_WAIT_S = 280.0  # how long a prompt waits for its model to load; loading continues afterwards
FIRST_TOKEN_S = 290.0  # time allowed without progress before the first token
assert FIRST_TOKEN_S > MODEL_LOAD_WAIT_S, "the buyer would not be told that the model is still loading"
KEEPALIVE_S = 30.0  # interval between empty chunks until the first token
assert KEEPALIVE_S < ANSWER_SILENT_S, "a worker that loads or reads would be given up"
PROGRESS_INTERVAL_S = 5.0  # interval between status chunks while a model works without output
PREFILL_BYTES_PER_S_MIN = 20  # the slowest reading of a prompt that is waited for
QUIET_MAX_S = 3_600.0  # the longest time that a model may work without output
STREAM_ATTACH_TIMEOUT_S = 10.0  # time allowed for a new stream to name its contract
REJOIN_DELAYS_S = (0.0, 0.2, 1.0, 5.0)  # delays before a buyer reopens a broken stream
assert sum(REJOIN_DELAYS_S) < SIGNING_TIMEOUT_S, "an answer would be given up before its buyer could come back"
