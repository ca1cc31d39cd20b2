"""A buyer's job as a whole, and what its journal holds of it."""

from .shared import GOSSIP_MESSAGE_MAX_BYTES

REMAINDERS_MAX = 16  # workers that one job may have, one after the other
INCONCLUSIVE_MAX = 2  # inconclusive verdicts after which a job fails: the first may be due to one worker's GPU
ENDED_WITHIN_S = 20.0  # for which a buyer that has signed waits to see the worker paid, to tell what it cost
ORDER_KEPT_S = 24 * 3_600.0  # data of an order, for its winner to fetch; longer once there is a contract
PRICE_LOOKS, PRICE_LOOK_S = 5, 2.0  # for anybody who fits, by a buyer that names no price, before it gives up
PRICES_RISE = 4  # it offers the highest live price and this part of it: with each job a node learns how fast it is
PRICES_APART = 4  # times the live price in the middle that it offers at most
CONTRACT_LAMPORTS = 8_000_000  # in a purse for each contract: its rent, which comes back, and the worker's transactions
CHRONICLES_MAX = 4_096  # jobs of one requester whose chronicle is kept; a new one empties the oldest
CHRONICLE_NOTES_MAX = 256  # of one job: troubles and declines; all else happens a few times at most
CHRONICLE_RECORD_MAX_BYTES = 192 * 1024  # of one record
assert CHRONICLE_RECORD_MAX_BYTES > GOSSIP_MESSAGE_MAX_BYTES, "an award certificate would be lost from the journal"
PROGRESS_KEPT_MS = 2_000  # between two progress figures that are written down
