"""Limits on conversations, in which one contract covers many prompts without a jury."""

from .compute import MODEL_SERVER_BUSY_S, MODEL_SERVER_SILENCE_S, PREDICT_MAX
from .trade import UNITS_MAX

TOKEN_UNITS_MAX = 10_000  # units that one token may count for
assert TOKEN_UNITS_MAX * 100_000 < UNITS_MAX, "a contract would not hold a conversation of 100,000 tokens"
PIECE_MAX_CHARS = 4_096
PIECES_MAX = 2 * PREDICT_MAX  # chunks per response; a token with a long text takes several
PIECE_INTERVAL_S = 0.08  # minimum interval between chunks, so a fast model sends several tokens in each
REPLY_MAX_BYTES = 64 * 1024  # size of a response that is sent for verification
SILENT_TOKENS_MAX = 8  # tokens that may add no text: control tokens, and an incomplete character
SIGNING_TIMEOUT_S = 60.0  # time after a response in which the buyer must sign for it, reconnecting if necessary
CONVERSATIONS_MAX = 64  # concurrent conversations per model on one node
CONVERSATION_IDLE_S = 600.0  # the worker closes the contract after this long without a prompt
IDLE_RESERVATION_S = 15.0
"""How long a node reserves capacity for an idle buyer. Afterwards the buyer can continue only until another buyer takes
that capacity."""
ANSWER_SILENT_S = 150.0  # a buyer abandons a worker that sends nothing for this long
assert ANSWER_SILENT_S > MODEL_SERVER_BUSY_S + MODEL_SERVER_SILENCE_S, "a worker that waits would be given up"
MODEL_TRIAL_LOAD_S = 2.0  # a conversation whose model takes longer to load starts without a trial
MODEL_LOAD_WAIT_S = 280.0  # how long a prompt waits for its model to load; loading continues afterwards
FIRST_TOKEN_S = 290.0  # time allowed for a worker to load the model and process the prompt
assert FIRST_TOKEN_S > MODEL_LOAD_WAIT_S, "the buyer would not be told that the model is still loading"
KEEPALIVE_S = 30.0  # interval between empty chunks until the first token
assert KEEPALIVE_S < ANSWER_SILENT_S, "a worker that loads or reads would be given up"
STREAM_ATTACH_TIMEOUT_S = 10.0  # time allowed for a new stream to name its contract
REJOIN_DELAYS_S = (0.0, 0.2, 1.0, 5.0)  # delays before a buyer reopens a broken stream
assert sum(REJOIN_DELAYS_S) < SIGNING_TIMEOUT_S, "an answer would be given up before its buyer could come back"
