"""Blobs: how large they may be, who may take how many at once, and how patiently they are fetched."""

from .shared import FRAME_MAX_BYTES, INBOUND_STREAMS_MAX
from .trade import DATA_LEAST_BYTES_PER_S

# store
STORED_MAX_BYTES = 64 * 1024**3  # of one blob: the frozen weights of a large model
FETCHED_KEPT_S = 3_600.0  # for a blob that was fetched and that no contract needs yet, and for one that came in part
FROZEN_KEPT_S = 30 * 24 * 3_600.0  # for weights that no step changes and later jobs may need; less if room is short
HUB_BYTES_PER_MEMORY_BYTE = 8
"""The most that an order's hub files may exceed its announced memory by: float32 is 7.1 times as large as NF4."""
HUB_FILES_MAX = 128  # of one order. A worker process gets them all as descriptors in one message, which carries 253.
# serving
SERVED_MAX = 32  # streams at once. Each holds one chunk in memory, and what its connection has not yet taken.
SERVED_PER_PEER_MAX = 4
assert SERVED_MAX < INBOUND_STREAMS_MAX, "nobody would be told to wait"
PLACE_WAIT_S = 6.0  # for which an asker waits for a place, before it is told to come again
GRANTS_MAX = 16_384  # of all jobs together
CHUNK_TAKEN_S = 20.0  # in which an asker has to take a chunk, or ask for the next ones
# fetching
RANGE_CHUNKS = 16  # that are asked for at a time: 4 MiB
SOURCES_AT_ONCE = 3
SOURCES_MAX = 16
SLOW_AFTER_S = 5.0  # what a source may be behind the least speed, at any moment
SLOW_TICK_S = 0.05  # waiting is counted in such steps: a machine of ours that stood still counts only one
ANSWER_S = 10.0  # in which a source says whether it gives a blob: it may have to ask the chain who we are
assert PLACE_WAIT_S < ANSWER_S, "nobody would hear that a source is busy"
TRIES_MAX = 3  # of one source, without a new chunk between them
RETRY_S = 0.5
HUB_TIMEOUT_S = 30.0  # for a model hub's answer, and between two pieces of a file
HUB_REDIRECTS_MAX = 20  # as huggingface_hub
HUB_PAUSES_S = (1.0, 2.0, 4.0, 8.0, 8.0)  # before each retry that follows no new bytes; as huggingface_hub
HUB_WAIT_MAX_S = 660.0  # for rate limits during one download: two of Hugging Face's five-minute windows
ACCESS_SAMPLES, ACCESS_SAMPLE_BYTES = 8, 4_096  # of each gated file, by which a buyer proves that it can read the file
LOAD_MB_PER_S = 50  # at which a worker is expected to check its data and load a model, before it tries the first step
LOADED_AT_ONCE_MB = 1_024  # of memory that a worker fills within TRIAL_STARTS_MS
WHOLE_MAX_BYTES = 16 * 1024**2  # of a larger dataset jurors get only the chunks with the examples of their steps
BEGINNING_CHUNKS = 5  # of such a dataset, that hold its header, see TENSOR_HEADER_MAX_BYTES
RESULT_LEAST_BYTES_PER_S = 100_000  # a worker's uplink carries its result to the buyer and three jurors at once
READS_MAX = 2  # of a blob that turns out to be damaged on the disk: that chunk comes again
assert RANGE_CHUNKS * FRAME_MAX_BYTES <= SLOW_AFTER_S * DATA_LEAST_BYTES_PER_S, "no range would come in time"
