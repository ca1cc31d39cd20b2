"""Limits and reference values for auctions, prices and jurors' fees."""

from .shared import GOSSIP_MESSAGE_MAX_BYTES, MAX_ITEMS

UNITS_MAX = 2**32 - 1
SLOTS_MAX = 6_480_000  # maximum judging time: 30 days
INSTALMENT_S = 1_800  # work per claim, unless the buyer asks for less or judging takes longer
INSTALMENTS_MAX = 1_024  # instalments per contract; a longer job has larger ones
STEPS_CHECKED = 4  # steps that each juror checks
# finding a worker
ANNOUNCE_INTERVAL_S = 1.0
UNSOLD_AFTER_S = 60.0
DECLINED_AFTER_S = 5.0  # auction timeout after permanent declines; enough to ask a pool of 4,096 nodes
DECLINED_FOR_NOW_AFTER_S = 15.0  # auction timeout if stake, funds or jurors may still arrive, or few nodes answer
FIRST_ASKED = 16  # about this many nodes answer the first announcement; each repetition asks four times as many
REASONS_REPETITION = 1
"""The last repetition at which nodes say why they decline, which covers about 64 nodes. Otherwise an unwanted job would
make every node of a large pool gossip to every other."""
BIDS_WINDOW_S = 0.3  # time from the first bid to the award
# counterbids, by the nodes of a large pool that were not asked
COUNTERBID_TURN_S = 0.15  # the first turn after an auction's first response; with each turn, four times as many may bid
COUNTERBID_ARRIVES_S = 0.6  # time allowed for hearing a bid or a decline, and for the counterbid to reach the buyer
COUNTERBIDS_MAX_S = 1.5  # the longest time from the first bid to the award
COUNTERBID_SAVING_MIN = 0.01  # the share of the leader's cost that a counterbid or a late bid must save
COUNTERBID_POLL_S = 0.1
BID_BURST_S = 0.25  # a bid that follows a node's previous one within this time is part of a burst
BID_BATCH_S = 0.05  # how long such a bid waits to share a gossip message, whose overhead is larger than a bid
AWARD_ANSWERED_S = 0.3  # a winner that is taken has usually declined its award within this time
REOPENING_DELAY_S = 0.15  # time allowed for hearing the award that has made a leader withdraw
REOPENED_S = COUNTERBID_POLL_S + COUNTERBID_ARRIVES_S  # how long the buyer waits after it has reopened the bidding
REOPENINGS_MAX = 3  # per auction, or a key that bids a little more each time could delay it for minutes
DISTRUST_S = 3_600.0  # how long a node disregards the bids and leads for which it has stayed silent in vain
DISTRUSTED_MAX = 1_024
AUCTION_HEARD_S = 4.0  # how long a node follows an auction after the buyer's latest message
AUCTIONS_HEARD_MAX = 128
BIDS_COUNTED_MAX = 64
BID_MAX_BYTES = 896  # including the envelope
PAUSE_REASON_MAX_CHARS = 100  # in a bid, which must fit BID_MAX_BYTES even at four bytes per character
ANNOUNCE_MAX_BYTES = 4_096  # including the envelope
assert BIDS_COUNTED_MAX * BID_MAX_BYTES + ANNOUNCE_MAX_BYTES < GOSSIP_MESSAGE_MAX_BYTES - 2048, (
    "a full award would fit no gossip message"
)
BIDS_HEARD_MAX = 512  # bids that a buyer keeps per job: 460 kB at most
CONCURRENT_PURSE_READS = 8  # concurrent reads of escrow accounts, per auction or per pool
CHAIN_REREAD_S = 1.0  # retry interval for state that is missing on the chain, since an RPC server may lag
SILENT_WINNER_S = 2.0  # time allowed for a winner to request the order or decline, before the next bid wins
STARTS_IN_MAX_S = 60.0  # bids with a later start are ignored, since their award would stay valid that long
AWARD_HOLDS_SLOTS = 150  # minimum validity of an award after the bid's start time: one minute
POOL_MIN_JURORS = 20  # jurors with enough memory that a pool needs before its nodes bid; test networks need fewer
DATA_MIN_BYTES_PER_S = 1_000_000  # minimum download speed while a slot waits for the order and its data
FETCH_BEGINS_MS = 5_000  # time allowed for connecting and for fetching the order itself
FETCH_LEAST_MS = 60_000  # cap on the download time of a short job; see `ranking.fetch_ms`
BUYER_MIN_BYTES_PER_S = 100_000  # minimum upload speed of a buyer: 0.8 Mbit/s
SLOW_UPLOAD_MAX_MS = 900_000  # how long a worker keeps downloading after it has released the slot
LARGE_UPLOAD_MAX_MS = 6 * 3_600_000  # that limit for an upload that needs longer even at DATA_MIN_BYTES_PER_S
SLOW_UPLOADS_MAX = 2  # concurrent downloads of that kind per worker
HINT_MAX_CHARS = 256  # length of a node's explanation for declining
TRIAL_STARTS_MS = 10_000  # time allowed for starting the trial process and confirming the contract's start
TRIAL_UNITS = 5
"""The time allowed for a trial, in multiples of a unit's maximum time. The first unit runs twice, and then eight times
at half speed with perturbed rounding, which takes about 19 times its bid time."""
TRIAL_MAX_MS = 300_000  # maximum wait for a trial, however long a unit is; other nodes may then try too
OPEN_AWARDS_MAX = 8  # concurrent awards grow with each silent winner, so that many cost at most a minute
VOID_SLOTS = 10  # slots after an award expires until any contract started from it must be visible
UNDERSTATED = 3, 2  # an order may need 3/2 of the announced work, which is only an estimate
SLOWDOWN_MAX = 4  # a unit may take this multiple of its bid time, since the machine may be busy
# a provider's price rule
RULE_CALL_S = 2.0
RULE_LOAD_S = 30.0  # for running the file, with its imports
RULE_PRICE_HOLDS_S = 600.0  # well beyond an auction, so that no bid expires before its award
RULE_RESTART_S = 60.0  # how long a rule that has hung or crashed is not called
# reference speeds and prices, on which all nodes must agree
REFERENCE_MFLOP_PER_S = 5_000  # about one CPU core
REFERENCE_MICRO_PER_S = 20_000  # the price of that core
REFERENCE_GPU_MFLOP_PER_S = 1_000_000  # an A100 in float32, estimated
REFERENCE_GPU_MICRO_PER_S = 400_000  # the price of that GPU
SLOWEST = 10  # a bid may take this multiple of the time at the reference speed
SLOWEST_LEAST_MS = 60_000  # a bid may always take this long
SPEED_CORRECTION_MAX = 4  # maximum factor by which finished jobs correct a machine's measured throughput
SPEED_CORRECTION_TTL_S = 3_600.0  # how long such a correction lasts
# pools
LARGE_UNIT_MFLOP = 60 * REFERENCE_MFLOP_PER_S  # a job whose steps take a CPU core over a minute goes to a large pool
LARGE_POOL_MIN_MFLOP_PER_S = 50 * REFERENCE_MFLOP_PER_S  # about 4 TFLOP/s in large matrix products
# transfers, as a bid counts them
FETCH_MB_PER_S = 100  # assumed download speed; the slot is held during the download, and that time is paid
UPLINK_DEFAULT_BYTES_PER_S = 2_500_000  # 20 Mbit/s, for a node whose uplink is unknown
UPLINK_MIN_BYTES_PER_S = 100_000  # 0.8 Mbit/s; no bid may state a longer upload than this uplink needs
UPLOAD_MAX_S = 5_400  # a node that would upload longer for one claim does not bid
TRANSFERS_MAX_S = 2 * UPLOAD_MAX_S  # maximum time that a bid may include for downloads and uploads
UPLOAD_S_PER_STATE_MB = 61  # allows 15 states for each of four jurors and one for the buyer, at 1 MB/s
UPLOAD_S_PER_SAVED_MB = 6  # allows writing a saved checkpoint and sending five copies
JUROR_FETCH_MB_PER_S = 5  # assumed speed at which jurors download the data and the frozen weights
RANKS_START_MS = 15_000  # extra time to start and connect the processes of a job on several slots
FURTHER_RANK_PERCENT = 85  # expected scaling efficiency of each additional slot
GPU_STARTS_IN_MS = 15_000  # time to create a CUDA context and load its kernels
GPU_SMALL_MFLOP_PER_S = 10_000  # estimated GPU throughput for small steps, which are bound by kernel launches
GPU_LAUNCHES_MAX_MS = 10  # estimated maximum of that launch overhead per step of a small model
GPU_MFLOP_PER_LAUNCH = 4  # least work per kernel of a deep model; a LoRA of SmolLM2-135M on short chats has 8
GPU_STEP_LAUNCHES_MAX = 6_000  # a step with more work than that has larger kernels, and no more of them
GPU_LAUNCH_US = 5  # estimated minimum time per kernel of such a model, within a CUDA graph
GPU_HOST_LAUNCH_US = 20  # estimated time per kernel of a model with experts, which gets no CUDA graph
GPU_EAGER_LAUNCH_US = 50  # time allowed per launch in a trial, which uses no CUDA graph
# what judging costs a juror
JUROR_COST_MICRO = 25_000  # base fee per claim
JUROR_COST_MICRO_PER_MB = 1_000  # a reference core receives, decrypts and hashes 20 MB a second
HUB_CHEAPER = 8  # cost of a peer's byte relative to a hub's, which uses plain HTTPS and is cached for later jobs
STATES_JUDGED = 13  # states that a juror fetches, as a rule, where they are too small to be judged on slices
LONG_STEP_UNITS = 32
LONG_STEP_MFLOP = 300_000
"""One step of a token stream may cost what LONG_STEP_UNITS steps are priced at, plus this minute of a CPU core."""
UNITS_COMPUTED = 8  # a juror's work in units: STEPS_CHECKED, some of them twice, and the claim's two ends
assert UNITS_COMPUTED >= STEPS_CHECKED, "verifying would cost more than it pays"
BF16_JUDGING_CPU = 2
BF16_JUDGING_GPU = 5
"""The relative cost of judging a bf16 step compared with a float32 step, on a CPU and on a GPU. The juror computes the
step in float32 and in several ways in bf16, and on a GPU float32 takes 6 to 8 times as long as bf16."""
PREFILL_SPEEDUP = 15  # how many times faster prefilling a response is than generating it
FEE_PRICE_MAX = 4  # a job's price raises its fee only up to this multiple of the reference price
OVERSTATED = 3, 2  # a worker refuses a fee or a juror memory above three halves of its own estimate
MEMORY_USUAL_MB = 1_024  # every juror has this much memory, so requiring it is always acceptable
JUDGING_MIN_S = 600.0  # base time limit of a juror's computation
JUDGING_TIME_FACTOR = 10  # the limit grows by this multiple of the time that the fee pays for
IGNORED_S = 600.0  # how long a node ignores a buyer whose order was misdescribed or whose awards never started
EMPTY_AWARDS_MAX = 2  # awards that never started, after which the party that lost time ignores the other
IGNORED_MAX = 1_024
LONG_WORK_MS = 60_000  # for longer work, a node advertises when it expects to be free
JOBS_HEARD_MAX = 1_024  # answered jobs that a node remembers per pool
# a provider's queue, on a network with a member list
QUEUED_JOBS_PER_HOME_MAX = 100
QUEUED_MB_PER_HOME_MAX = 50_000  # uploaded data of a home's waiting jobs; a blob that they share counts once
QUEUED_JOBS_MAX = 400
QUEUE_LISTED_MAX = 500
assert 2 * QUEUE_LISTED_MAX + 2 <= MAX_ITEMS, "a full list would have more containers than a message may"
UNKNOWN_START_MS = 86_400_000  # the wait that a bid states for the end of a pause, if that is unknown
TURN_RECHECK_S = 2.0  # interval at which a waiting job checks a slot that is free but cannot be used yet
TURN_BUSY_RECHECK_S = 300.0  # that interval while all slots are taken or paused, since a slot may be added
JURORS_FIRST_S = 600.0  # how long a free slot waits for this node's verifications before the next job takes it
QUEUED_UPLOAD_MIN_BYTES_PER_S = 5_000  # a slower upload counts as stalled
ARRIVING_S = 10.0  # how long a slot waits for a job that is just arriving, before a later job may pass it
QUEUE_READ_S = 30.0  # interval of the one chain request that looks for notices on all queued contracts
QUEUE_RESTORE_S = 5.0  # time after a restart in which interrupted jobs can take their slots back
HARDWARE_GONE_S = 86_400.0  # running time without suitable slots after which a queued job is closed
START_RESEND_S = 120.0  # interval at which an unconfirmed start is sent again while its award is valid
