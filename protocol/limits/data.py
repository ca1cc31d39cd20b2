"""Limits on storing, serving and fetching blobs."""

from .shared import FRAME_MAX_BYTES, INBOUND_STREAMS_MAX
from .trade import DATA_MIN_BYTES_PER_S

# store
STORED_MAX_BYTES = 64 * 1024**3  # size of one blob, enough for the frozen weights of a large model
FETCHED_KEPT_S = 3_600.0  # retention of a fetched blob that no contract needs yet
PARTIAL_KEPT_S = 3 * 24 * 3_600.0  # further retention of an interrupted download, while there is disk space
INDEFINITELY_MS = 2**63  # a Unix time that never comes
FROZEN_KEPT_S = 30 * 24 * 3_600.0  # retention of frozen weights for later jobs, while there is disk space
HUB_BYTES_PER_MEMORY_BYTE = 8
"""The maximum ratio of an order's hub files to its announced memory. Float32 is 7.1 times as large as NF4."""
HUB_FILES_MAX = 128  # files per order; a worker process gets their descriptors in one message, which holds 253
# serving
SERVED_MAX = 32  # concurrent streams; each holds one chunk and its unsent data in memory
SERVED_PER_PEER_MAX = 4
assert SERVED_MAX < INBOUND_STREAMS_MAX, "nobody would be told to wait"
SERVE_QUEUE_TIMEOUT_S = 6.0  # how long a request waits for a free stream before it is answered with BUSY
GRANTS_MAX = 16_384  # access grants across all jobs
CHUNK_TIMEOUT_S = 20.0  # time allowed for a peer to read a chunk or to request the next range
# fetching
RANGE_CHUNKS = 16  # chunks per request: 4 MiB
AHEAD_S = 1.0  # a source is asked for as many chunks ahead as it has delivered in this time, or for one range
AHEAD_CHUNKS_MAX = 64  # 16 MiB, the largest window of a stream
CONCURRENT_SOURCES_MAX = 3
SOURCES_MAX = 16
SLOW_AFTER_S = 5.0  # how far a source may fall behind the minimum speed
SLOW_TICK_S = 0.05  # waiting is counted in ticks, so a stall of this machine counts as only one
ANSWER_S = 10.0  # time allowed for a source to answer a request, which may need a read of the chain
assert SERVE_QUEUE_TIMEOUT_S < ANSWER_S, "nobody would hear that a source is busy"
TRIES_MAX = 3  # consecutive attempts per source without a new chunk
RETRY_S = 0.5
RECONNECT_S = 180.0  # how long a transfer that has made progress waits for its peer, as after a router's restart
RECONNECT_DELAY_S = 5.0  # interval between the attempts in that time
HUB_MIN_BYTES_PER_S = 250_000  # 2 Mbit/s; on an open network, nobody waits for a slower download of weights
SLOW_DOWNLOAD_MAX_MS = 12 * 3_600_000  # the longest that an award waits for weights from a hub
UNPAID_DOWNLOADS_MAX = 4  # awards without a contract for which a worker downloads weights at the same time
UNPAID_BYTES_PER_DAY = 64 * 10**9  # a worker begins no such download while this much has led to no contract
DOWNLOAD_POLL_S = 5.0  # interval at which the worker and the buyer look at the progress of such a download
PREFETCH_INTERVAL_S = 600.0  # interval at which a worker asks the jurors of a small group to download the weights
PRELOAD_VALID_S = 2 * PREFETCH_INTERVAL_S  # how long a job relies on the hash check of weights that were loaded early
PRELOAD_REPEAT_S = PREFETCH_INTERVAL_S / 2  # the least time before a peer can have the same weights loaded again
PRELOAD_PIECE_CHUNKS = 32  # the chunks that are loaded between two checks for a pause and for free RAM
PRELOADS_WAITING_MAX = 4  # the models that may wait for such a load; further ones are loaded by their jobs
JUROR_DISK_WAIT_S = 3_600.0  # after this time, a verification takes the disk space of jobs that wait for their jurors
HUB_TIMEOUT_S = 30.0  # timeout for a model hub's response, and for each piece of a file
HUB_REDIRECTS_MAX = 20  # as huggingface_hub
HUB_RETRY_DELAYS_S = (1.0, 2.0, 4.0, 8.0, 8.0)  # delays between retries without progress, as in huggingface_hub
HUB_WAIT_MAX_S = 660.0  # total wait for rate limits without progress: two of Hugging Face's five-minute windows
DOWNLOAD_BACKOFF_S = (15.0, 300.0)  # initial and maximum backoff while a job waits for a hub that is down
RATE_WINDOW_S = 20.0  # the period over which the reported download rate is averaged
DISK_CHECK_S = 120.0  # interval between checks whether other programs have freed the space that a model waits for
HEADROOM_DIVISOR = 4  # a further model leaves at least a model's size divided by this free, for states and results
OVERTAKING_S = 2 * 3_600.0  # jobs that arrive this soon after one that waits for disk space may still go before it
ACCESS_SAMPLES = 8  # samples per gated file, by which a buyer proves that it can read the file
ACCESS_SAMPLE_BYTES = 4_096
LOAD_MB_PER_S = 50  # expected speed of checking the data and loading the model before the first step
LOADED_AT_ONCE_MB = 1_024  # the memory that a worker is expected to fill within TRIAL_STARTS_MS
WHOLE_MAX_BYTES = 16 * 1024**2  # above this dataset size, jurors fetch only the chunks that their steps need
HEADER_CHUNKS = 5  # the chunks that hold a dataset's header; see TENSOR_HEADER_MAX_BYTES
RESULT_MIN_BYTES_PER_S = 100_000  # a worker's uplink carries its result to the buyer and three jurors at once
READS_MAX = 2  # attempts to read a blob; a chunk that is damaged on disk is fetched again in between
assert RANGE_CHUNKS * FRAME_MAX_BYTES <= SLOW_AFTER_S * DATA_MIN_BYTES_PER_S, "no range would come in time"
ATTACHED_BLOBS_MAX = 16  # blobs that travel with an order
ATTACHED_MAX_BYTES = 32 * 1024  # their total size, which even a stalling uplink sends within a request's timeout
