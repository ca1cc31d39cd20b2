"""Running contracts: claims, what jurors are shown, and how long the parties wait for one another."""

from .compute import EVALUATIONS_MAX, METRICS_MAX, SAVED_MAX
from .shared import FRAME_MAX_BYTES, MICRO
from .trade import UNITS_MAX

LOSSES_MAX = 2**15  # that a claim shows; of a longer training evenly spread ones, with both ends
INSTALMENT_LOSSES_MAX = 1_024  # the same where a job has several claims, since its history carries them all
WORK_REPORT_MAX_BYTES = 1_024  # of the figures in a claim: 16 metrics with names of 40 characters fit
GPU_SAMPLE_S = 1.0  # between two readings of the GPU utilisation for them
_EVALUATION_BYTES = 8 + 9 * METRICS_MAX
_CID_BYTES = 64
CLAIM_MAX_BYTES = 4 * LOSSES_MAX + EVALUATIONS_MAX * _EVALUATION_BYTES + SAVED_MAX * _CID_BYTES + 4_096
assert CLAIM_MAX_BYTES + 4_096 < FRAME_MAX_BYTES, "a claim would fit no frame"
HISTORY_MAX_BYTES = 16 * 1024**2  # of all earlier claims of a contract, with their approvals
PROOF_MAX = 32  # hashes that lead from a leaf to the root
assert 2**PROOF_MAX > UNITS_MAX, "no proof would reach the root"
RESULTS_KEPT_S = 7 * 24 * 3_600  # for a buyer that is away

# reading the chain
CONTRACT_READ_S = (2.0, 30.0)  # between two reads of a contract: soon after it has changed, and otherwise
CHAIN_AGAIN_S = (1.0, 30.0)  # before the chain is asked again that did not answer, at first and at last
STRANGERS_READ_S = 0.4  # how old a reading may be when a peer asks: peers must not make us read the chain
CONTRACTS_KNOWN_MAX = 1_024  # readings that are remembered for that

# the worker
MOVES_MAX = 4  # times that one computation continues elsewhere after the loss of its machine
SLOT_WAIT_S = 120.0  # for a slot that can continue it, before it starts over on other hardware or is given up
WORK_TRIES = 2  # after so many computations that died the worker gives up
ALIVE_INTERVAL_S = 10.0  # between two signs of life from worker to buyer
PROGRESS_LEAST_S = 0.5  # between two progress reports
MOMENTS_MAX = 64  # in one of them: where more epochs have ended since the last, every second is left out
REPORT_S = 5.0  # in which a buyer takes a report; the next one says it all again
FAILED_CLAIMS_MAX = 2  # in a row, after which a worker closes the contract
CLAIM_LAMPORTS = 100_000  # in its wallet, for `claim`, `seat` and `judge`
CLAIM_AGAIN_S = 10.0  # between two checks whether the jurors and the funds allow a claim
RECHECKED_FROM_S = 60.0  # of bid time: a smaller claim risks less than rechecking it delays
STEPS_RECHECKED = 2  # the most that a worker samples before it claims
LEAVING_S = 60.0  # for which a node that shuts down waits for the jurors of its open claims
STAKE_STEP = 10 * MICRO  # in multiples of which a node raises its stake
STAKE_AGAIN_S = 60.0  # before it looks again for stake that it could not have
REFILL_CHECK_S = 600.0  # between two checks whether the node needs SOL from the faucet

# collecting approvals
LOOKING_INTERVAL_S = 3.0  # between two signs of life from a juror that verifies
JUROR_SILENT_S = 10.0
assert 3 * LOOKING_INTERVAL_S < JUROR_SILENT_S, "one lost sign of life would replace a juror"
JUROR_AGAIN_S = (15.0, 300.0)  # before a juror is asked again that gave no verdict, at first and at last

# the buyer
WORKER_SILENT_S = 180.0  # after which a buyer that was awake and online gives notice: a restart takes less
assert 3 * (ALIVE_INTERVAL_S + REPORT_S) < WORKER_SILENT_S, "two lost signs of life would end a contract"
SILENT_SHARE, SILENT_MOST_S = 5, 1_800.0  # a longer job allows a longer silence: this share of its time, up to that
LATE_TIMES = 2  # the time that was bid for an instalment, after which its worker is late
REDIAL_S = 15.0  # of silence, after which a buyer looks for its worker and dials it
SUSPENDED_S = 5.0  # by which a timer is late, or the wall clock jumps, when the process or the machine stood still
FETCH_AGAIN_S = (1.0, 300.0)  # between two tries to fetch a paid result, at first and at last
RESULT_SOUGHT_S = 120.0  # for which a buyer asks for the result of a closed contract, before it says who is offline

# the juror
CHECK_IN_AGAIN_S = 60.0  # after a registration that failed
CAPABILITY_CHECK_S = 30.0  # between two checks whether the node can still judge
JUROR_DISK_LEAST_BYTES = 64 * 10**6  # with less room in its store, a node leaves its pools
CHECKING_OUT_S = 15.0  # in which a node that shuts down ends its registrations: its chain may be gone before it
JUDGED_AT_ONCE = 2
WAITING_WITH_PLACE_S = 5.0  # for which a verification waits for states without giving its place to another one
VERIFICATIONS_MAX = 1_024  # that are open or remembered; each has cost its worker a deposit
VERIFICATIONS_PER_WORKER_MAX = 16  # that are open; one of them runs at a time
VERIFICATION_TRIES = 4  # for one claim whose states did not arrive
VERIFICATION_MOST_S = 24 * 3_600.0  # however long the judging time is
SHOWS_AT_ONCE = 32
SHOWS_PER_PEER_MAX = 2  # of those, so that who reads slowly keeps nobody else waiting; who broke off may ask again
SHOW_TRIES = 3
