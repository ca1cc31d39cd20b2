"""Bounds of what computes: datasets, workers, models."""

from __future__ import annotations

from ..protocol.limits.data import HUB_FILES_MAX
from ..protocol.limits.shared import STATE_MAX_BYTES

# tensors and data
DATASET_MAX_BYTES = 64 * 1024**3  # of each part. Nodes read it from their disks.
EXAMPLES_MAX = 10_000_000
STREAM_INDEX_MAX = 8 * EXAMPLES_MAX  # sequences in all batches of a token stream
BATCH_SEQUENCES_MAX = 4_096  # in one batch of a token stream
BATCH_TOKENS_MAX = 1 << 22  # in one batch of a token stream, padding included
COLUMNS_MAX = 4_096
CLASSES_MAX = 65_536  # different texts in one column
TABLE_CLASSES_MAX = 4 * CLASSES_MAX  # the same in all columns together
CLASS_NAME_MAX_CHARS = 256
CSV_RECORD_MAX_CHARS = 4 * 1024**2
LOADED_MAX_BYTES = 64 * 1024**2  # of data that a buyer holds in memory; what is larger lies on the disk
EXAMPLE_MAX_BYTES = 256 * 1024**2  # of one example, and of whatever else a reader has to hold at once
NOTES_MAX = 64  # about one dataset
NOTE_MAX_CHARS = 1_024
PIECE_MAX_BYTES = 16 * 1024**2  # of data that is read piece by piece; one example may exceed it
TEXT_MAX_BYTES = 32 * 1024**2  # of a file of text: its windows take 128 times as much
CHAT_RECORD_MAX_CHARS = 16 * 1024**2  # of one line or cell with a conversation
MANIFEST_MAX_BYTES = 64 * 1024**2
IPFS_BLOCK_MAX_BYTES = 2 * 1024**2  # the largest that IPFS nodes exchange
IPFS_BLOCKS_MAX = 4_000_000  # of one dataset, files and directories included
IPFS_DEPTH_MAX = 32  # levels of directories and of blocks within a file, together
IPFS_PARALLEL_REQUESTS = 8
IPFS_TIMEOUT_S = 60.0  # for one block, which Kubo may have to find first
DATASETS_STORED_MAX = 1_024
DATASET_NAME_MAX_CHARS = 96
METRIC_MICRO_MAX = 10**15
TENSORS_MAX = 20_000  # in one safetensors blob
TENSOR_NAME_MAX_CHARS = 256
WEIGHTS_HEADER_MAX_BYTES = 8 * 1024**2  # enough for that many tensors with such names
# the worker process
WORKER_FRAME_MAX_BYTES = STATE_MAX_BYTES + 1024**2
WORKER_REPORT_MAX_BYTES = 1024**2  # of all that a worker says beside results
ORDER_BLOBS_MAX = 8 + HUB_FILES_MAX  # files that a worker is handed for one task
WORKER_READ_BYTES = 1024**2
WORKER_STDERR_TAIL_BYTES = 600
WORKER_MEMORY_MAX_BYTES = 8 * 1024**3
WORKER_FILES_MAX = 256
WORKER_FILE_BYTES_MAX = 1024**2
WORKER_SCRATCH_MAX_BYTES = 256 * 1024**2
"""Of files in each folder that a worker may write to, as it may where the CUDA driver wants that."""
WORKER_THREADS_MAX = 64
SLOT_THREADS_MAX = 32  # that compute; torch and the worker itself start others
THREADS_PER_CORE = 4
"""A worker starts up to so many for each further compute thread: steps, recording and hashing have their own pools."""
THREAD_STACK_BYTES = 8 * 1024**2
GPU_RETRY_S = 60.0  # after which a worker is started again on a GPU on which that has failed
WORKER_NICENESS = 5
WORKER_PACKAGE_PARTS = ("executor", "protocol", "common", "install.py", "constraints.txt")  # all that a worker sees
WORKER_START_MAX_S = 120.0
WORKER_FORK_MAX_S = 30.0  # a warm parent that needs longer for a worker is hung
WORKER_SILENCE_MAX_S = 300.0
"""A worker says at least once a second that it is alive, unless one step or one batch takes longer."""
WORKER_TIME_MAX_S = 24 * 3600.0
WORKER_EXIT_MAX_S = 5.0
WORKER_ALIVE_INTERVAL_MS = 1_000
WORKERS_MAX = 4
SESSION_IDLE_S = 60.0  # after which a session that nobody asks for anything makes room for another
WARM_IDLE_MAX_S = 120.0
# inference
TOKENS_DELAY_MAX_MS = 20  # how long a token may wait, at an even pace, to be sent together with the next ones
TOKEN_MAX_BYTES = 1_024  # of the text of one token
MODEL_FILE_MAX_BYTES = 64 * 1024**3
MODEL_SERVER_CONNECT_S = 5.0
MODEL_SERVER_AGAIN_S = 0.5  # after which a model server that is busy is asked again
MODEL_SERVER_REPLY_MAX_BYTES = 4 * 1024**2
REGISTERED_MODELS_MAX = 64  # models in one folder of a node's registry
MODEL_RECORD_MAX_BYTES = 16 * 1024
MODEL_IDLE_MAX_S = 900.0  # a model that nobody used for so long is unloaded; a model server is asked to do the same
MODEL_ROOM_MAX_S = 120.0  # how long a session waits for others to end whose models take the memory
MODEL_LOOK_S = 5.0  # between two looks at the registry, its files and its model servers
MODEL_LOOK_PATIENCE_S = 5.0  # after so much silence a model server counts as down
MODEL_RETRY_S = 600.0  # a model that could not be loaded is tried again after this, or once its files have changed
MODEL_SILENCE_MAX_S = 3_600.0  # llama.cpp reads 512 tokens at once, and a large model needs a second for each
MODEL_FAILURES_MAX = 3  # sessions in a row that fail, and with them the offer
MODEL_SPEED_SESSIONS = 8  # sessions over which the figure of tokens per second moves
SERVER_AT_ONCE = 8  # conversations that a model server takes side by side, unless its operator says otherwise
MODEL_CONTEXT_DEFAULT = 4_096  # context of a GGUF or Ollama model that could have a longer one
MODEL_TRY_TOKENS = 16  # what a model has to say before it is put in the registry
GGUF_HEADER_MAX_BYTES = 256 * 1024**2
GGUF_KEYS_MAX = 4_096
MODEL_TEXTS_MAX_BYTES = 64 * 1024**2  # of each JSON file of a model from a hub: its shape, its vocabulary
CHAT_FORMAT_KEY = "cyxnode.chat_format"  # of a GGUF file: a ChatFormat as JSON
CHAT_FORMAT_MAX_BYTES = 16_384
UNIT_VECTORS_KEY = "cyxnode.unit_vectors"
"""In a GGUF file that makes vectors: whether they are scaled to the length 1, as they are where nothing is said."""
# the form of an answer
FORM_PARTS_MAX = 2_000
FORM_DEPTH_MAX = 32
FORM_ITEMS_MAX = 256  # that a schema may count
FORM_WAYS_MAX = 128  # in which the text until somewhere may be read
FORM_STEPS_MAX = 50_000  # to see that each part of a form says something; a large one takes some thousand
FORM_BEGUN_STEPS_MAX = 200_000
"""To hold the beginning of an answer against its form: a second. A document of 64 KiB takes some thousand."""
FORM_STACKS_KEPT = 4_096  # of which it is remembered what may follow
FORM_BLANKS_MAX = 24  # blanks in a row: a model that writes nothing else would never end
FORM_DIGITS_MAX = 16
# programs: trainings as lists of operations, from strangers
PROGRAM_MAX_BYTES = 64 * 1024**2
HELD_MAX = TENSORS_MAX  # tensors of a model
NODES_MAX = 50_000  # operations of one graph
SHAPES_MAX = 256  # shapes of batches in one training, each with a graph of its own
SHAPES_NODES_MAX = 4 * NODES_MAX  # operations of all those graphs together
BATCH_COST_SPREAD_MAX = 16  # times the mean that one batch may cost: workers and jurors are paid by the mean
INPUTS_MAX = 64
OUTPUTS_MAX = 64
NAME_MAX_CHARS = TENSOR_NAME_MAX_CHARS
LIST_MAX = 4_096  # items of an argument, and results of an operation
RANK_MAX = 8
SIDE_MAX = 1 << 31
NF4_BLOCK = 64  # numbers that share a scale
NF4_PIECE = 1 << 24  # numbers that are dequantized at once
# Sanity bounds against hostile numbers. What a job may really need is limited by the device slot that bids for it.
ELEMENTS_MAX = 1 << 39  # of one tensor, views included
ACTIVATION_MAX_BYTES = 1 << 46  # of all results of one pass together
OPERATIONS_MAX = 1 << 56  # multiplications and additions of one pass
