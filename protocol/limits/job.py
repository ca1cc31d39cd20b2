"""Limits on a buyer's jobs, their accounting and their job logs."""

from .shared import GOSSIP_MESSAGE_MAX_BYTES

RESALE_TIMEOUT_S = 900.0  # how long the remainder of a partly paid job is offered
RESALE_INTERVAL_S = 30.0  # interval between two auctions for that remainder
JOB_FAILED_CLAIMS_MAX = 2  # failed claims after which a job stops and asks its buyer, since each gives a cheater a draw
CLAIMS_AWAITED_MAX = 2  # claims per instalment whose judging time a buyer allows before its worker counts as late
ABSENT_JURORS_WAIT_S = 180.0  # how long a job waits for the registrations of absent jurors to expire
UNPAID_ASKED_S = 10.0  # timeout for asking a worker about its unpaid instalments
GROUP_RATE_SPREAD = 100  # a group's default budget ignores rates above this multiple of the reference rate
STOP_POLL_S = 0.25  # interval at which a job's follower looks for a cancellation from another process
DRAFT_POLL_S = 1.0  # the same for a job without a price, which costs nothing meanwhile
FOLLOWER_REACTS_S = 3.0  # how long another process leaves the delivery of a cancellation to the job's follower
STOP_ATTEMPT_S = 15.0  # timeout for telling the worker of a cancellation, and again for telling the chain
STOP_RETRY_S = 2.0  # interval between two such attempts, while somebody waits for them
STOPS_SEARCH_S = 60.0  # interval at which a process looks for cancellations that nobody has delivered
DRAFTS_SWEPT = 64  # how many of the latest jobs a submission searches for drafts whose processes were killed
FAUCET_RETRY_S = 60.0  # interval at which a waiting job asks an empty faucet again
UNPAID_POLL_S = (2.0, 60.0)  # shortest and longest interval between two such requests
CLOSING_TIMEOUT_S = 20.0  # how long a buyer that has its result waits for the contract to close
ORDER_KEPT_S = 24 * 3_600.0  # retention of an order's data for the winner; a contract extends it
WAIT_MAX_S = 365 * 86_400  # the longest `wait` of a job
PROVIDER_POLL_S = 5.0  # interval between two searches of a job that waits for a provider
BUSY_AUCTION_S = 900.0  # how long one auction of such a job lasts while nodes are busy and cannot queue it
SALE_TURN_S = 20.0  # how long one job's auction and upload may delay the next job of the same identity
SALE_TURN_WAIT_S = 300.0  # the longest wait for the auctions of other processes
SALE_TURN_POLL_S = 0.1  # interval between checks whether they have ended
QUEUE_BIDS_WINDOW_S = (1.0, 5.0)  # time from the first bid for a queue to the award; the longer if the job would wait
QUEUE_AWARD_S = 23 * 3_600  # validity of an award for a place in a queue, which covers the upload
assert QUEUE_AWARD_S < ORDER_KEPT_S, "a contract could start after its buyer has recorded it as unsold"
UPLOAD_STALLED_S = 90.0  # the winner of such an award is passed over after this long without fetching a byte
QUEUE_ASKED_S = 5.0  # timeout for asking a provider about its queue
QUEUE_POLL_S = (0.5, 10.0)  # first and longest interval between such requests about a job that reports no steps
START_SHIFT_MS = 300_000  # an expected start is reported again once it has moved by this much
SILENCE_SHOWN_S = 30.0  # how long a worker leaves such requests unanswered before its job is no longer shown as running
MOVE_GAIN_MS = 600_000  # a queued job moves to a free node only if it would end this much sooner there
MOVE_DOWNLOAD_BYTES_PER_S = 2_500_000  # the speed at which that node is assumed to fetch the data and the weights
NAMED_NODES_WAIT_S = 10.0  # how long a buyer looks for the nodes to which a job is limited
NAMED_NODES_GRACE_S = 2.0  # how long it keeps looking for the others once one of them is found
NAMED_NODES_SOUGHT_MAX = 64  # up to this many registered providers are all looked for before a name is resolved
ID_PREFIX_MIN_CHARS = 6  # the shortest prefix of an id that names a node
NODE_NAME_MAX_CHARS = 200  # enough for MEMBER/NODE
PRICE_POLLS = 5  # how often a buyer who has set no price waits for a suitable node
PRICE_POLL_S = 2.0  # the length of each of those waits
PRICE_MARGIN_DIVISOR = (
    4  # the default offer is the highest live price plus a quarter, since nodes adjust their speed estimates
)
PRICE_RISE_MAX = 2  # the factor by which the default offer follows prices that have risen since the quote
PRICE_SPREAD = 4  # the default offer is at most this multiple of the median live price
JURORS_ASKED_MAX = 16  # jurors that a buyer probes to see whether they are online
JURORS_ASKED_S = 10.0  # timeout for those probes
JUROR_RETURN_S = 300  # how long after its registration has ended a juror is still waited for, as during a reboot
CPU_PRICED_MAX_S = 7_200  # CPUs that would take longer do not set the default price of a job that fits a GPU
CONTRACT_LAMPORTS = 8_000_000  # escrowed per contract, for its refundable rent
FORMER_WORKER_LAMPORTS = 60_000  # what a contract from before release 0.4.0 gives a paid worker for its transactions
RELEASE_LAMPORTS = 5_000  # the fee of a Release, which the program upgrade adds to each contract that it converts
DEFAULT_BUDGET_PRICES = 3  # the default budget as a multiple of the price limit, since a failover may cost more
ACCOUNTS_POLL_S = 600.0  # interval between checks for overdue contracts of the wallet
ACCOUNTS_RETRY_S = 30.0  # the shorter interval after a chain error, or when a contract is about to end
ACCOUNTING_TIMEOUT_S = 20.0  # how long a finished job waits to read its cost from the chain
HISTORY_LAG_S = 600.0  # how long a transaction that is missing from an endpoint's history is requested again
PAY_TAKEN_S = 3.0  # the usual time after a conversation until its worker has collected its pay
ABANDONED_TIMES = 48  # any command of the buyer gives notice to a worker this many judging times (a day) late
JOB_LOGS_MAX = 4_096  # A chat's log is deleted after so many later logs of its buyer.
JOB_LOG_NOTES_MAX = 256  # problems and declines stored per job; other events occur only a few times
JOB_LOG_RECORD_MAX_BYTES = 192 * 1024
assert JOB_LOG_RECORD_MAX_BYTES > GOSSIP_MESSAGE_MAX_BYTES, "an award certificate would be lost from the journal"
PROGRESS_KEPT_MS = 2_000  # minimum interval between stored progress reports
