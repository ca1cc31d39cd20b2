"""Jobs between announce and payment."""

from .shared import GOSSIP_MESSAGE_MAX_BYTES

UNITS_MAX = 2**32 - 1
SLOTS_MAX = 6_480_000  # of a judging time: 30 days
INSTALMENT_S = 1_800  # of work in one claim, unless the buyer asks for less or judging takes longer
INSTALMENTS_MAX = 1_024  # of one contract; a longer job has larger ones
STEPS_CHECKED = 4  # by each juror
# finding a worker
ANNOUNCE_INTERVAL_S = 1.0
UNSOLD_AFTER_S = 60.0
DECLINED_AFTER_S = 5.0  # a job that nodes decline for good; by then the announce has asked a pool of 4,096 nodes
DECLINED_FOR_NOW_AFTER_S = 15.0  # if stake, escrow balance or jurors may come at any moment, or few nodes answer
FIRST_ASKED = 16  # nodes that answer the first announce, about; each repetition asks four times as many
REASONS_REPETITION = 1
"""Only who answers an announce that early, some 64 nodes, says why it does not bid. Of a job that nobody wants each
node of a large pool would otherwise hear the reason of every other one."""
BIDS_WINDOW_S = 0.3  # from the first bid to the award
BIDS_COUNTED_MAX = 64
BID_MAX_BYTES = 640  # of a bid's envelope
ANNOUNCE_MAX_BYTES = 4_096  # of an announce's envelope
assert BIDS_COUNTED_MAX * BID_MAX_BYTES + ANNOUNCE_MAX_BYTES < GOSSIP_MESSAGE_MAX_BYTES - 2048, (
    "a full award would fit no gossip message"
)
BIDS_HEARD_MAX = 512  # of one job that its buyer keeps: 330 KB
PURSES_READ_AT_ONCE = 8  # by whoever looks at strangers' money: of bidders in one sale, of buyers in one pool
LOOK_AGAIN_S = 1.0  # between two looks at the chain for what it did not show: an RPC server may be behind
SILENT_WINNER_S = 2.0  # in which a winner must ask for spec and data, or say no; then it is the next one's turn
STARTS_IN_MAX_S = 60.0  # who could begin only later does not count: the award would be valid for as long
AWARD_HOLDS_SLOTS = 150  # after the winner could have begun: one minute, or as long as fetching and trying may take
ROLL_LEAST = 20  # nodes with enough memory that a pool needs before its nodes bid; test networks set less
DATA_LEAST_BYTES_PER_S = 1_000_000  # at which spec and data must come while a slot waits for them
FETCH_BEGINS_MS = 5_000  # for connecting, and for the order itself
FETCH_LEAST_MS = 60_000  # what fetching may take, at least; more only where the work is paid for as long
BUYER_LEAST_BYTES_PER_S = 100_000  # 0.8 Mbit/s: at which a buyer at home must upload
SLOW_UPLOAD_MAX_MS = 900_000  # for which a worker goes on downloading after it has released the slot
SLOW_UPLOADS_MAX = 2  # such downloads of one worker at a time
HINT_MAX_CHARS = 256  # of the reason that a node gives for declining
TRIAL_STARTS_MS = 10_000  # for the process that tries an order, and for the chain that confirms its start
TRIAL_UNITS = 5
"""Units of the longest allowed time that a trial may take. The first one is done twice, then eight times while rounding
is tried, which takes twice as long: 19 units of the time that was bid."""
TRIAL_MAX_MS = 300_000  # for which a buyer waits for a trial, however long a unit is: others may try meanwhile
AWARDS_AT_ONCE_MAX = 8  # as many as have kept the buyer waiting: an army of silent bidders gains a minute at most
VOID_SLOTS = 10  # after the last slot of an award, until nobody can have started any more who is not seen yet
UNDERSTATED = 3, 2  # an order may need three halves of the work that was announced, since that is reckoned roughly
SLOWER_MOST = 4  # times that a unit may take longer than was bid: others may keep the machine busy
# work as time and money, where everybody must come to the same
REFERENCE_MFLOP_PER_S = 5_000  # one processor core, about
REFERENCE_MICRO_PER_S = 20_000  # what a second of it costs
REFERENCE_GPU_MFLOP_PER_S, REFERENCE_GPU_MICRO_PER_S = 1_000_000, 400_000  # an A100 in float32, estimated
SLOWEST = 10  # times that a bid may take longer than the work would there; and SLOWEST_LEAST_MS always
SLOWEST_LEAST_MS = 60_000
PACE_WRONG_MOST = 4  # times that jobs may show a machine to be faster or slower than it has measured
PACE_SHOWN_S = 3_600.0  # for which that is believed
# pools
LARGE_UNIT_MFLOP = 60 * REFERENCE_MFLOP_PER_S  # a job whose steps take a CPU core over a minute goes to a large pool
LARGE_POOL_MIN_MFLOP_PER_S = 50 * REFERENCE_MFLOP_PER_S  # about 4 TFLOP/s in large matrix products
# transfers, as a bid counts them
FETCH_MB_PER_S = 100  # at which a job's data is assumed to arrive; the slot is held meanwhile, and that time is paid
UPLINK_DEFAULT_BYTES_PER_S = 2_500_000  # 20 Mbit/s, for a node that knows nothing better
UPLOAD_MAX_S = 5_400  # a node that would upload longer for one claim does not bid
TRANSFERS_MAX_S = 2 * UPLOAD_MAX_S  # that a bid's time may include for fetching and uploading
UPLOAD_S_PER_STATE_MB = 61  # of those: 15 states for each of four jurors and one for the buyer, at 1 MB/s
UPLOAD_S_PER_SAVED_MB = 6  # likewise for saved checkpoints: five copies, and writing them
JUROR_FETCH_MB_PER_S = 5  # at which a judging time assumes that jurors download the data and the frozen weights
RANKS_START_MS = 15_000  # more for a job on several slots: its processes are started anew, and connect
FURTHER_RANK_PERCENT = 85  # of its own throughput, that each further slot is expected to add to a job
GPU_STARTS_IN_MS = 15_000  # for a CUDA context and its kernels
GPU_SMALL_MFLOP_PER_S, GPU_LAUNCHES_MAX_MS = 10_000, 10
"""A small step waits for kernel launches, so a GPU does it no faster than this, up to so long a step. Estimated."""
# what judging costs a juror
JUROR_COST_MICRO = 25_000  # to come at all; and JUROR_COST_MICRO_PER_MB for all that it fetches
JUROR_COST_MICRO_PER_MB = 1_000  # a reference core receives, decrypts and hashes 20 MB a second
HUB_CHEAPER = 8  # times that a byte from a hub costs less than one from a peer: plain HTTPS, and kept for later jobs
STATES_JUDGED = 13  # states that a juror fetches, as a rule, where they are too small to be judged on slices
LONG_STEP_UNITS = 32
LONG_STEP_MFLOP = 300_000
"""One step of a token stream may cost what LONG_STEP_UNITS steps are priced at, plus this minute of a CPU core."""
UNITS_COMPUTED = 8  # a juror's work in units: STEPS_CHECKED, some of them twice, and the claim's two ends
assert UNITS_COMPUTED >= STEPS_CHECKED, "looking would cost more than it pays"
BF16_JUDGING_CPU, BF16_JUDGING_GPU = 2, 5
"""Times that judging a bf16 step costs more than judging a float32 step, relative to the step itself. The juror
computes it in float32 and in several ways in bf16, and on a GPU float32 takes 6 to 8 times as long as bf16."""
PREFILL_SAVES = 15  # times that reading an answer is cheaper than writing it
FEE_PRICE_MAX = 4  # times a reference core's price: no higher price of a job raises its fee further
OVERSTATED = 3, 2  # a worker refuses a fee or a juror memory above three halves of its own estimate
MEMORY_USUAL_MB = 1_024  # a juror memory that every node has, and that therefore is never too much
JUDGING_LEAST_S = 600.0  # for which a juror computes at least; and JUDGING_PATIENCE times what its fee would pay
JUDGING_PATIENCE = 10
IGNORED_S = 600.0  # for which a node ignores a buyer whose order was not as announced, or whose awards came to nothing
EMPTY_AWARDS_MAX = 2  # awards that came to nothing, until whoever lost time by them ignores the other side
IGNORED_MAX = 1_024
LONG_WORK_MS = 60_000  # of which a node tells everybody when it should end
JOBS_HEARD_MAX = 1_024  # of a pool, that a node remembers to have answered
