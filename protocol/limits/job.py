"""A buyer's job as a whole, and what its journal holds of it."""

from .shared import GOSSIP_MESSAGE_MAX_BYTES

REST_OFFERED_S, REST_AGAIN_S = 900.0, 30.0  # for which the rest of a partly paid job is offered, and between two sales
INCONCLUSIVE_MAX = 2  # workers whose claims could not be verified, after which a job fails: one may have a bad GPU
ENDED_WITHIN_S = 20.0  # for which a buyer that has its result waits for the contract to be closed
ORDER_KEPT_S = 24 * 3_600.0  # data of an order, for its winner to fetch; longer once there is a contract
PRICE_LOOKS, PRICE_LOOK_S = 5, 2.0  # for anybody who fits, by a buyer that names no price, before it gives up
PRICES_RISE = 4  # it offers the highest live price and this part of it: with each job a node learns how fast it is
PRICES_APART = 4  # times the live price in the middle that it offers at most
JURORS_ASKED_MAX, JURORS_ASKED_S = 16, 10.0  # that a buyer asks whether they are online, and for how long
CPU_PRICED_MAX_S = 7_200  # CPUs that would take longer do not set the default price of a job that fits a GPU
CONTRACT_LAMPORTS = 8_000_000  # in a purse for each contract: its rent, which comes back, and the worker's transactions
WORKER_LAMPORTS = 60_000  # of those: what the program gives a worker that is paid
RELEASE_LAMPORTS = 5_000  # the base fee of a release, which the upgrade adds to each contract that it converts
DEFAULT_BUDGET_PRICES = 3  # price limits in a default budget: the rest of a job may go to dearer workers
ACCOUNTS_LOOK_S = 600.0  # between two looks of a running program for overdue contracts of its wallet
ACCOUNTS_AGAIN_S = 30.0  # until it looks again when the chain did not answer, or when a contract is about to end
ACCOUNTED_WITHIN_S = 20.0  # for which a job that has ended waits for the chain to tell its cost
HISTORY_LAG_S = 600.0  # for which an endpoint's transaction history is asked again for what it did not have
PAY_TAKEN_S = 3.0  # after the end of a conversation, when its worker has taken its pay as a rule
ABANDONED_TIMES = 48  # judging times (a day) by which a worker is late before any command of the buyer gives notice
JOB_LOGS_MAX = 4_096  # jobs of one requester whose job log is kept; a new one empties the oldest
JOB_LOG_NOTES_MAX = 256  # of one job: troubles and declines; all else happens a few times at most
JOB_LOG_RECORD_MAX_BYTES = 192 * 1024  # of one record
assert JOB_LOG_RECORD_MAX_BYTES > GOSSIP_MESSAGE_MAX_BYTES, "an award certificate would be lost from the journal"
PROGRESS_KEPT_MS = 2_000  # between two progress figures that are written down
