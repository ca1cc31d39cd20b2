"""Limits and timeouts of the buyer's process."""

EVALUATION_BATCH = 256
TOKENS_READ_PER_S_ASSUMED = 50  # input throughput of an embedding model that its node has not measured yet
JOBS_LISTED_MAX = 1_000
STATUS_CACHE_TTL_S = 60.0  # how long the summary of a finished job is cached
CANDIDATES_SHOWN_MAX = 8  # job ids listed in the error for an ambiguous prefix
PACKED_HEAD_MAX_BYTES = 1024**2  # the header of a packed job, which holds its order and terms
BUFFERED_EVENTS_MAX = 10_000  # events buffered per job for later readers
FOLLOWED_MAX = 64  # finished jobs whose events stay in memory
ACCOUNTS_READ_TIMEOUT_S = 15.0  # how long a command that shows costs waits for the chain
PRIVATE_CHAIN_CONTACT_S = 8.0  # its wait for the first answer of a private chain, whose PC may be off
COPIED_RECORDS_MAX_BYTES = 256 * 1024**2  # the largest dataset in memory that is copied for reruns
ID_SHOWN = 10  # length of an abbreviated job id, which is still enough to look the job up
# Surveys of a network and its queues
QUEUE_TIMEOUT_S = 4.0  # for a provider to list its queue
CANCEL_TIMEOUT_S = 60.0  # for a cancellation from Python to reach the worker or the chain
CANCEL_COMMAND_TIMEOUT_S = 25.0  # the same for `job cancel`
CANCEL_AT_EXIT_S = 20.0  # how long any other command may take to deliver a cancellation that it has found
QUEUE_CACHE_TTL_S = 2.0  # how long a session reuses the providers' answers
SURVEY_TIMEOUT_S = 3.0  # for one peer
CHAIN_SURVEY_TIMEOUT_S = 10.0  # for connecting to the chain, or reading its jurors; each takes several round trips
USUAL_ROUND_TRIP_S = 0.2  # `queue` lengthens its timeouts in proportion if the chain takes longer to answer,
SLOWNESS_MAX = 5.0  # up to this factor
MEMBERS_DIALLED_MAX = 32  # per survey; the other members are known from their replies
MEMBERS_MAX = 256  # members that are stored and shown
MEMBER_ADDRESSES_KEPT = 4
MEMBER_KEPT_MS = 30 * 86_400_000  # how long a silent member is listed as missing
UNSTAKED_KEPT_MS = 3_600_000  # replaces MEMBER_KEPT_MS for a key that was never seen with stake
# Adapters and hub models that a node prepares on request
JOB_PREFIX_MIN_CHARS = 4  # the shortest prefix of a job's id that names a model
CHECKPOINT_POLL_S = 1.0  # how often a chat looks for the checkpoint of a running job
HOSTED_MODELS_MAX = 256  # models whose node and offer are remembered
HOSTS_PROBED_MAX = 16  # nodes that are asked whether they would serve a model
HOSTS_TRIED_MAX = 4  # nodes that are asked in turn to prepare it
HOST_ANSWER_S = 25.0  # for one status, for which the node may have to ask the hub
HOST_PROBE_GRACE_S = 3.0  # for the other nodes, once one is willing
HOST_RECONNECT_S = 90.0  # for a status from a node that has begun to prepare the model
HOST_STALLED_S = 600.0  # a node whose progress stands still for this long is given up
HOST_PREPARATION_MAX_S = 12 * 3_600.0  # A node could report false progress for ever.
HOST_READY_TTL_S = 10.0  # how long a node's offer is used without asking again
ADAPTER_STORED_S = 2 * HOST_PREPARATION_MAX_S  # how long the blob store keeps an adapter after its last use
# Script jobs
LARGE_UPLOAD_BYTES = 10**9  # a larger folder is sent only after a confirmation
LARGE_UPLOAD_FILES = 20_000  # and so is one with more files
LOG_POLL_S = 0.05  # between two requests at the end of a log, so that many short lines share a response
LOG_QUICK_S = 1.0  # If a full piece of a log arrives within this time, the next one may be twice as large.
USAGE_SHOWN_S = 5.0  # between two lines of `job watch` with a script's CPU, RAM and GPU
SYNC_POLL_S = 2.0  # between two lists of the files that `job sync` follows
LOG_RETRY_S = 1.0  # after a request for the log has failed
TAIL_MIN_BYTES = 8 * 1024**2  # how far `--tail` looks back, since a progress bar can put any amount into one line
TAIL_LINE_BYTES = 1024  # It looks this much further for each line that is asked for,
TAIL_MAX_BYTES = 32 * 1024**2  # up to this in all.
LOG_END_TIMEOUT_S = 3.0  # for the rest of the log of a job that has ended without a result
# Sweeps, and commands for several jobs
SWEEP_NAME_MAX_CHARS = 56  # A run's number is added to it.
RUNS_POLL_S = 2.0  # how often their progress is read
RUNS_LINE_S = 60.0  # between two lines about a job whose state has not changed
