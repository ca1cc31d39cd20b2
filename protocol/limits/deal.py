"""Limits on running contracts: the size of claims, and the timeouts of worker, buyer and jurors."""

from .compute import EVALUATIONS_MAX, METRICS_MAX, SAVED_MAX
from .shared import FRAME_MAX_BYTES, MICRO
from .trade import UNITS_MAX

LOSSES_MAX = 2**15  # losses per claim; a longer job reports evenly spaced ones, including the first and last
INSTALMENT_LOSSES_MAX = 1_024  # losses per claim in a job with several claims, whose history carries them all
WORK_REPORT_MAX_BYTES = 1_024  # size of a claim's report, enough for 16 metrics with names of 40 characters
GPU_SAMPLE_S = 1.0  # interval between samples of the GPU utilisation for that report
_EVALUATION_BYTES = 8 + 9 * METRICS_MAX
_CID_BYTES = 64
CLAIM_MAX_BYTES = 4 * LOSSES_MAX + EVALUATIONS_MAX * _EVALUATION_BYTES + SAVED_MAX * _CID_BYTES + 4_096
assert CLAIM_MAX_BYTES + 4_096 < FRAME_MAX_BYTES, "a claim would fit no frame"
HISTORY_MAX_BYTES = 16 * 1024**2  # total size of a contract's earlier claims and their approvals
PROOF_MAX = 32  # hashes that lead from a leaf to the root
assert 2**PROOF_MAX > UNITS_MAX, "no proof would reach the root"
RESTORE_CHECK_S = 5.0  # interval at which a node checks whether its ledger client has seen a restore of the chain
RESULTS_KEPT_S = 7 * 24 * 3_600  # how long a juror keeps a result, and a worker caches one that was fetched
RECEIVED_TIMEOUT_S = 2.0  # how long a buyer tries to tell a connected worker that it has the result
UNFETCHED_KEPT_MS = 365 * 86_400_000  # how long a buyer keeps the record and the account of an unfetched job

# reading the chain
CONTRACT_READ_S = (2.0, 30.0)  # poll interval of a contract: shortly after a change, and otherwise
CHAIN_BACKOFF_S = (1.0, 30.0)  # initial and maximum backoff after the chain did not answer
CONTRACT_CACHE_S = 0.4  # cache lifetime of a contract for peers' requests, so that they cannot force chain reads
CONTRACTS_KNOWN_MAX = 1_024  # entries in that cache

# the worker
SLOT_WAIT_S = 120.0  # wait for a compatible slot, before restarting on other hardware or giving up
FAILURES_MAX = 3  # failures without progress after which a compute mode is given up
RETRY_DELAYS_S = (0.0, 0.0, 5.0, 15.0)  # waits after a job's consecutive failures, while another worker could take over
GROUP_RETRY_DELAYS_S = (0.0, 5.0, 60.0, 300.0)  # those waits in a group, where the machine gets time to recover
SHORTAGE_BACKOFF_S = (5.0, 120.0)  # initial and maximum wait for disk space or memory
ALIVE_INTERVAL_S = 10.0  # interval between keepalives from worker to buyer
PROGRESS_MIN_INTERVAL_S = 0.5  # minimum interval between progress reports
MOMENTS_MAX = 64  # samples per progress report; beyond that, every second epoch is omitted
METRICS_INTERVAL_S = 10.0  # how often a worker writes a page of its metrics log, and a buyer asks for new ones
METRICS_PAGES_MAX = 512  # pages per answer
METRICS_PAGES_MAX_BYTES = 6 * LOSSES_MAX  # their total size, which the largest page stays below
METRICS_READ_S = 30.0  # the longest that reading a worker's log may delay a result
METRICS_ENTRIES_PER_STEP = 16  # losses, samples and pages that a buyer reads per step; a restart repeats some
REPORT_S = 5.0  # timeout for delivering a report; the next report repeats its contents
CLAIM_TRANSACTIONS = 8  # a wallet must afford `claim`, `seat` and `judge`, and five retries or registrations meanwhile
CLAIM_SIGNATURES = 12  # the signatures of those transactions, including four jurors' approvals
UNPAID_MAX = 256  # computed instalments that may wait for jurors
CLAIM_REPEATS_MAX = 1  # how often a worker repeats a claim for absent jurors, before it closes the contract
FAUCET_CLAIM_REPEATS_MAX = 8  # that limit on a network whose faucet replaces the lost deposits
REFUSED_OPEN_S = 24 * 3_600  # how long a refused claim stays open on a network with a member list
REFUSAL_COOLDOWN_S = 24 * 3_600  # how long a worker declines a buyer's verified jobs after a refused claim
CLAIM_RETRY_S = 10.0  # interval between checks whether the jurors and the funds allow a claim
JURY_CHECK_VALID_S = 2.0  # a claim that has waited longer for the device checks its jurors again
RECHECKED_FROM_S = 60.0  # claims with less bid time are not rechecked, since the delay outweighs the risk
STEPS_RECHECKED = 2  # maximum steps that a worker rechecks before it claims
LEAVING_S = 60.0  # how long a stopping node waits for the jurors of its open claims
PAUSE_SAVE_S = 45.0  # a session that has not saved its checkpoint this long after a pause is ended without it
TURN_IDLE_S = 15.0  # a contract that has not used its slots for this long gives them to the next job
CLAIM_POLL_S = 1.0  # interval at which a contract that keeps the device for a claim checks for a chain outage
STOPPED_TURN_WAIT_S = 1.0  # a cancelled job that gets no slot within this time closes without its unclaimed steps
RELEASE_POLL_S = 0.1  # interval between checks whether the sessions have ended, before a sleep or a shutdown
EVICTED_S = 24 * 3_600  # how long a worker declines a job that its owner has evicted
STAKE_STEP = 10 * MICRO  # a node raises its stake in multiples of this amount
STAKE_RETRY_S = 60.0  # retry interval after a node could not raise its stake
REFILL_CHECK_S = 600.0  # interval between checks whether the node needs SOL from the faucet

# collecting approvals
JUROR_KEEPALIVE_S = 3.0  # interval between keepalives from a juror during verification
JUROR_SILENT_S = 10.0
assert 3 * JUROR_KEEPALIVE_S < JUROR_SILENT_S, "one lost sign of life would replace a juror"
JUROR_BACKOFF_S = (15.0, 300.0)  # initial and maximum backoff for a juror that gave no verdict
POSTPONED_MAX_S = 7 * 24 * 3_600.0  # how long a member's claim waits for a paused juror before it may be repeated

# the buyer
WORKER_SILENT_S = 180.0  # a buyer that was online gives notice after this much silence; a restart takes less
assert 3 * (ALIVE_INTERVAL_S + REPORT_S) < WORKER_SILENT_S, "two lost signs of life would end a contract"
SILENCE_DIVISOR = 5  # a long job allows silence for its duration divided by this
WORKER_SILENT_MAX_S = 1_800.0  # upper limit of that allowance
LATENESS_FACTOR = 2  # a worker is late after this multiple of the time that it bid for an instalment
REDIAL_S = 15.0  # silence after which a buyer looks up its worker and dials it
SUSPENDED_S = 5.0  # a timer delay or clock jump of this size means that the process or machine was suspended
FETCH_BACKOFF_S = (1.0, 300.0)  # initial and maximum backoff for fetching a paid result
RESULT_SEARCH_S = 120.0  # how long a buyer tries to fetch a closed contract's result before reporting who is offline

# the juror
CHECK_IN_RETRY_S = 60.0  # retry interval after a failed registration
SHORT_REGISTRATION_SLOTS = 300  # a registration up to this length, as on a private chain, is renewed after a third
SHORT_CHECK_IN_RETRY_S = 5.0  # retry interval for such a registration
CHECK_INS_MAX = 4  # registrations that one transaction renews
MEMORY_RISE_MIN = 1.05  # a smaller rise of a juror's memory is registered only with the next renewal
CAPABILITY_CHECK_S = 30.0  # interval between checks whether the node can still judge
JUROR_DISK_MIN_BYTES = 64 * 10**6  # with less room in its store, a node leaves its pools
CHECKING_OUT_S = 15.0  # time allowed to end the registrations at shutdown, when the chain may already be gone
CONCURRENT_VERIFICATIONS = 2
VERIFICATION_YIELD_S = 5.0  # how long a verification waits for states before it lets another one run
VERIFICATIONS_MAX = 1_024  # open or cached verifications; each has cost its worker a deposit
VERIFICATIONS_PER_WORKER_MAX = 16  # open verifications per worker, of which one runs at a time
BUSY_DEVICE_RETRY_S = (5.0, 600.0)  # initial and maximum delay before a verification that lacked memory is retried
VERIFICATION_TRIES = 4  # attempts per claim whose states did not arrive
VERIFICATION_MAX_S = 24 * 3_600.0  # upper limit on a verification, regardless of the judging time
CONCURRENT_SHOWS_MAX = 32  # concurrent requests for states that a node serves
SHOWS_PER_PEER_MAX = 2  # keeps a slow reader from blocking others, but allows a retry after a broken stream
SHOW_TRIES = 3
