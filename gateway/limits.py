"""The gateway: programs that speak a known API to the network."""

from ..protocol.limits.compute import DIALOGUE_MAX_BYTES
from ..protocol.limits.conversation import ANSWER_SILENT_S, CONVERSATION_IDLE_S, FIRST_TOKEN_S

CONNECTIONS_MAX = 64  # contracts for one model that are open at once: as many prompts are answered side by side
CONNECTIONS_BOUGHT_AT_ONCE = 4
CONNECTION_IDLE_S = 300.0  # without a prompt for so long, a contract is ended
assert CONNECTION_IDLE_S < CONVERSATION_IDLE_S, "workers would end contracts that are still counted on"
CONNECTION_WAIT_S = 120.0  # for which a prompt waits for a worker
SETTLED_WITHIN_S = 30.0
"""After the end of a contract its worker may still be busy with it: so long no failure to buy another one counts."""
BUY_AGAIN_S = 1.0
SOLD_OUT_S = 60.0  # for which no more contracts are asked for than there were when nobody sold another one
assert BUY_AGAIN_S < SETTLED_WITHIN_S < CONNECTION_WAIT_S, "prompts would give up before anybody is free"
WORKERS_TRIED_MAX = 4  # for one answer, one after the other
FAILED_S = 10.0  # for which nothing is bought from a worker that has failed; one that lies or stands still: IGNORED_S
NEXT_WORD_S = 30.0  # a worker that stops in mid-answer for so long is replaced
assert NEXT_WORD_S < ANSWER_SILENT_S, "whoever asks would give up first"
FIRST_WORD_S = 2 * ANSWER_SILENT_S  # a worker that has not begun its answer after so long is replaced
assert FIRST_WORD_S > FIRST_TOKEN_S, "a worker that loads or reads would be taken for stalled"
STOP_AGAIN_S = 0.5
SCORED_SHARE = 8  # one of so many answers is scored by another node
PACE_ANSWERS = 9  # last answers of a node by which its pace is known
PACE_TOKENS_MIN = 16  # that an answer has to have to tell it
PACE_KEPT_S = 3_600.0  # for which an answer counts for it
PACES_MAX = 1_024  # nodes whose paces are kept, for each model that they have answered with
SOUGHT_AGAIN_S = 1.0  # between two searches for models that nobody is known to serve
FASTEST_ASKED = 64  # nodes that are put in order, where the fastest is to answer
OFFERS_LISTED_MAX = 10  # of one model, the cheapest first, that the dashboard shows
ANSWERS_LISTED_MAX = 200  # of the last answers, whose costs the dashboard shows
RECEIPTS_MAX = 100_000  # of the last answers, whose receipts can be had: 0.5 KB of the journal each
OWN_NODES_MAX = 16  # identities beside the gateway's own whose earnings it shows
OWN_NODES_S = 30.0  # for which what the chain says of them is kept
ANSWER_TOKENS = 1_024  # that an answer may have unless its asker says otherwise
STOP_WORDS_MAX = 64  # programs that complete code send dozens
STOP_WORD_MAX_CHARS = 256
GATEWAY_BODY_MAX_BYTES = 1024 * 1024  # of a request: its JSON may write a character in six bytes
assert GATEWAY_BODY_MAX_BYTES > 4 * DIALOGUE_MAX_BYTES, "the longest dialogue would be refused unread"
GATEWAY_BODY_WITHIN_S = 30.0  # in which the body of a request has to come
ANSWER_TAKEN_S = 10.0  # in which a client has to take the next 64 KB of what it is sent
GATEWAY_REQUESTS_MAX = 256  # that are answered at once
FILE_MAX_BYTES = 128 * 1024 * 1024  # of one file that is uploaded
FILE_WITHIN_S = 600.0  # in which it has to come
FILES_MAX_BYTES = 1024 * 1024 * 1024  # of all files of one key
assert FILES_MAX_BYTES > 2 * FILE_MAX_BYTES, "results would find no room beside what they come from"
RECORDS_MAX = 2_000  # files of one key, and as many batches and trainings
PAGE_MAX = 10_000  # records that one request may list
EVENTS_MAX = 1_000  # of one fine-tuning, about as many measurements are kept
BATCH_LINES_MAX = 50_000  # requests of one batch
BATCH_SIDE_BY_SIDE = 16  # of them that are answered at once
assert BATCH_SIDE_BY_SIDE < CONNECTIONS_MAX, "nobody else would be answered meanwhile"
BATCH_AGAIN_S = (1.0, 10.0, 60.0)  # after which a request of a batch is sent again that the network could not answer
BATCH_WINDOW_S = 86_400  # a batch that takes longer ends with what is there
KEYS_MAX = 256
SESSION_KEPT_S = 3_600.0  # for which a key that is still there is not read again
KEY_JOBS_MAX = 10_000  # of its last jobs that a key sees
KEY_RATE_MAX = 100_000  # requests in a minute
CHOICES_MAX = 32  # answers that one request may ask for: to one prompt, or to several
TEXTS_MAX = 2_048  # that one request may want as vectors
TEXTS_AT_ONCE_BYTES = 32 * 1024
"""Of texts that one worker gets at a time, unless a single one has more: a contract has to cover a token a byte."""
TOOLS_MAX = 128  # functions that one request may offer
