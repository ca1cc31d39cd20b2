"""Many prompts under one contract, without a jury."""

from .compute import MODEL_SERVER_BUSY_S, MODEL_SERVER_SILENCE_S, PREDICT_MAX
from .trade import UNITS_MAX

TOKEN_UNITS_MAX = 10_000  # units that one token may count for
assert TOKEN_UNITS_MAX * 100_000 < UNITS_MAX, "a contract would not hold a conversation of 100,000 tokens"
PIECE_MAX_CHARS = 4_096
PIECES_MAX = 2 * PREDICT_MAX  # of one answer. A token that comes alone with much text makes several.
PIECES_APART_S = 0.08  # between two of them: a fast model writes several tokens in that time
REPLY_MAX_BYTES = 64 * 1024  # of an answer that is sent to be judged
SILENT_TOKENS_MAX = 8  # tokens that may add no byte to the text: those that steer, and a character cut off
SIGNED_WITHIN_S = 60.0  # after an answer has ended, its buyer signs, or comes back to do so
TALKS_MAX = 64  # conversations that a node may hold at once with one model
CONVERSATION_IDLE_S = 600.0  # without a prompt for so long, the worker ends the contract
PLACE_HELD_S = 15.0
"""For so long a node's place is kept for a buyer that asks nothing. Then whoever pays may have it; until somebody does,
the buyer may come back."""
ANSWER_SILENT_S = 150.0  # a buyer that hears nothing for so long gives its worker up
assert ANSWER_SILENT_S > MODEL_SERVER_BUSY_S + MODEL_SERVER_SILENCE_S, "a worker that waits would be given up"
MODEL_TRIAL_LOAD_S = 2.0  # a conversation whose model takes longer to load starts without a trial
MODEL_LOAD_WAIT_S = 280.0  # for which a prompt waits for its model to load; the load goes on after that
FIRST_TOKEN_S = 290.0  # in which a worker loads its model and reads the prompt, or gives the prompt up
assert FIRST_TOKEN_S > MODEL_LOAD_WAIT_S, "the buyer would not be told that the model is still loading"
KEEPALIVE_S = 30.0  # meanwhile the worker sends an empty piece this often
assert KEEPALIVE_S < ANSWER_SILENT_S, "a worker that loads or reads would be given up"
ATTACHED_WITHIN_S = 10.0  # in which whoever opens a stream has to say for which contract
REJOIN_DELAYS_S = (0.0, 0.2, 1.0, 5.0)  # before a buyer opens a stream again that broke
assert sum(REJOIN_DELAYS_S) < SIGNED_WITHIN_S, "an answer would be given up before its buyer could come back"
