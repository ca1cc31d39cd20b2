"""Size limits and timeouts for datasets, worker processes, language models and captured graphs."""

from __future__ import annotations

from ..common.extensions import EXTENSIONS
from ..protocol.limits.data import HUB_FILES_MAX
from ..protocol.limits.shared import STATE_MAX_BYTES

# Tensors and datasets
DATASET_MAX_BYTES = 64 * 1024**3  # per split; nodes read datasets from disk
EXAMPLES_MAX = 10_000_000
STREAM_INDEX_MAX = 8 * EXAMPLES_MAX  # sequences in all batches of a token stream
BATCH_SEQUENCES_MAX = 4_096  # in one batch of a token stream
BATCH_TOKENS_MAX = 1 << 22  # in one batch of a token stream, padding included
COLUMNS_MAX = 4_096
CLASSES_MAX = 65_536  # distinct labels in one column
TABLE_CLASSES_MAX = 4 * CLASSES_MAX  # distinct labels in all columns together
CLASS_NAME_MAX_CHARS = 256
CSV_RECORD_MAX_CHARS = 4 * 1024**2
LOADED_MAX_BYTES = 64 * 1024**2  # a buyer keeps larger datasets on disk instead of in memory
EXAMPLE_MAX_BYTES = 256 * 1024**2  # also bounds any other item that a reader must load whole
NOTES_MAX = 64  # notes per dataset
NOTE_MAX_CHARS = 1_024
PIECE_MAX_BYTES = 16 * 1024**2  # chunk size for streaming reads; a single example may exceed it
TEXT_MAX_BYTES = 32 * 1024**2  # per text file, whose training windows take 128 times its size
DATASET_IMAGE_PIXELS_MAX = 89_000_000  # as it is decoded; Pillow warns of a decompression bomb above that
DATASET_JPEG_PIXELS_MAX = 256_000_000  # as it is stored; a progressive one takes 6 bytes for each, at any size
CHAT_RECORD_MAX_CHARS = 16 * 1024**2  # per line or cell that holds a conversation
MANIFEST_MAX_BYTES = 64 * 1024**2
IPFS_BLOCK_MAX_BYTES = 2 * 1024**2  # the largest that IPFS nodes exchange
IPFS_BLOCKS_MAX = 4_000_000  # per dataset, including files and directories
IPFS_DEPTH_MAX = 32  # levels of directories and of blocks within a file, together
IPFS_PARALLEL_REQUESTS = 8
IPFS_TIMEOUT_S = 60.0  # for one block, which Kubo may have to find first
DATASETS_STORED_MAX = 1_024
DATASET_NAME_MAX_CHARS = 96
TENSORS_MAX = 20_000  # in one safetensors blob
TENSOR_NAME_MAX_CHARS = 256
WEIGHTS_HEADER_MAX_BYTES = 8 * 1024**2  # fits TENSORS_MAX tensors with names of the maximum length
# Worker processes
WORKER_FRAME_MAX_BYTES = STATE_MAX_BYTES + 1024**2
WORKER_REPORT_MAX_BYTES = 1024**2  # for a worker's messages other than results
ORDER_BLOBS_MAX = 8 + HUB_FILES_MAX  # files passed to a worker for one task
WORKER_READ_BYTES = 1024**2
WORKER_NOTICES_MAX = 20  # lines that one worker process may add to the node's log
WORKER_STDERR_TAIL_BYTES = 600
WORKER_MEMORY_MAX_BYTES = 8 * 1024**3
WORKER_FILES_MAX = 256
WORKER_FILE_BYTES_MAX = 1024**2
WORKER_SCRATCH_MAX_BYTES = 256 * 1024**2
"""The capacity of each writable folder in the sandbox. The CUDA driver needs such folders."""
WORKER_THREADS_MAX = 64
SLOT_THREADS_MAX = 32  # compute threads only; torch and the worker start others too
THREADS_PER_CORE = 4
"""The most OS threads that each extra compute thread adds: steps, recording and hashing have their own pools."""
THREAD_STACK_BYTES = 8 * 1024**2
GPU_RETRY_S = 60.0  # delay before retrying a GPU on which a worker failed to start
WORKER_NICENESS = 5
_EXTENSION_FOLDERS = tuple(dict.fromkeys(package.partition(".")[0] for package in EXTENSIONS))
WORKER_PACKAGE_PARTS = ("executor", "protocol", "common", *_EXTENSION_FOLDERS, "install.py", "constraints.txt")
"""The files and folders of this package that are visible in the sandbox."""
WORKER_START_TIMEOUT_S = 120.0
WORKER_FORK_TIMEOUT_S = 30.0  # a fork server that takes longer to fork a worker is considered hung
WORKER_HEARTBEAT_TIMEOUT_S = 300.0
"""The heartbeat timeout. A worker sends a heartbeat every second, unless one step or batch takes longer."""
WORKER_HUNG_S = 180.0
"""Where a step may take any time, a worker has hung if it neither sends nor computes anything for this long."""
WORKER_HUNG_CHECK_S = 5.0
WORKER_ACTIVE_CORES_MIN = 0.005  # the polling threads of a deadlocked process use less
WORKER_TIME_MAX_S = 24 * 3600.0
WORKER_EXIT_TIMEOUT_S = 5.0
RANK_EXIT_TIMEOUT_S = 2.0  # how long rank 0 waits after a failure, to see whether another rank was killed
WORKER_HEARTBEAT_INTERVAL_MS = 1_000
WORKERS_MAX = 4
SESSION_IDLE_S = 60.0  # a session that has been idle this long may be evicted for another
WARM_IDLE_MAX_S = 120.0
# Inference
TOKENS_DELAY_MAX_MS = 20  # how long a token may be buffered to be sent with the next ones, at a steady rate
TOKEN_MAX_BYTES = 1_024  # the text of one token
MODEL_FILE_MAX_BYTES = 64 * 1024**3
MODEL_SERVER_CONNECT_S = 5.0
MODEL_SERVER_RETRY_INTERVAL_S = 0.5  # delay before retrying a busy model server
MODEL_SERVER_REPLY_MAX_BYTES = 4 * 1024**2  # one line of a streamed response, or all lines of a short one
MODEL_SERVER_TOKEN_MAX_BYTES = 4 * 1024  # per output token of a long response, with its log probabilities
REGISTERED_MODELS_MAX = 64  # models in one folder of a node's registry
MODEL_RECORD_MAX_BYTES = 16 * 1024
MODEL_IDLE_MAX_S = 900.0  # idle time after which a model is unloaded, also on a model server
MODEL_MEMORY_WAIT_TIMEOUT_S = 120.0  # how long a session waits for other sessions to free memory for its model
MODEL_IDLE_WANTED_S = 15.0  # idle time after which a model is unloaded while a queued job lacks memory
MODEL_TURN_S = 10.0  # once a load has waited this long for memory, models in use begin no further session
MODEL_VRAM_HEADROOM_BYTES = 512 * 1024**2  # VRAM that models leave free for the desktop
OLLAMA_CACHE_BYTES_PER_TOKEN = 256 * 1024  # assumed until Ollama has loaded a model; 32B models need this much
OLLAMA_UNLOAD_POLL_S = 0.1  # interval for checking that Ollama has unloaded a model
SMALL_MODEL_BYTES = 1024**3  # a model up to this size is fast enough on the CPU while the GPU is taken
GAME_VRAM_BYTES = 1024**3  # idle models leave the GPU when other programs take this much more of it
JOB_MARGIN_SHARE = 0.25  # models leave a job or a juror its memory, this share of it, and JOB_MARGIN_BYTES
JOB_MARGIN_BYTES = 10**9
JOB_WAITS_FOR_MODELS_S = 30.0  # how long a new work session waits for models in use to free its VRAM
JUROR_RESERVATION_S = 120.0  # how long VRAM stays reserved for a juror that a response has kept from it
MODEL_POLL_INTERVAL_S = 5.0  # interval for polling the registry, its files and its model servers
MODEL_POLL_TIMEOUT_S = 5.0  # a model server that does not answer a poll in time counts as down
MODEL_RETRY_S = 600.0  # delay before retrying a model that failed to load, unless its files change
MODEL_SILENCE_MAX_S = 3_600.0  # llama.cpp prefills 512 tokens per call, at a second per token for a large model
KERNEL_CACHE_MAX_BYTES = 64 * 1024**2  # one model's compiled GPU kernels, compressed
KERNEL_CACHES_MAX = 4  # models whose kernels a node keeps in RAM
MODEL_CANCEL_TIMEOUT_S = 300.0  # a model process that takes longer to end a cancelled request is replaced
IMAGE_PIXELS_MAX = 128_000_000  # of all images in one request to a GGUF model
MODEL_RESUMES_MAX = 2  # crashes of a model process that one response may outlast
MODEL_FAILURES_MAX = 3  # consecutive failed sessions after which a model is no longer offered
SERVER_CONCURRENCY_DEFAULT = 8  # default number of concurrent conversations on a model server
MODEL_CONTEXT_DEFAULT = 4_096  # the context in a registered model's id, unless its owner chooses another
MODEL_TEST_TOKENS = 16  # length of the test generation before a model is registered
GGUF_HEADER_MAX_BYTES = 256 * 1024**2
GGUF_KEYS_MAX = 4_096
GGUF_SHARDS_MAX = 32  # llama.cpp opens all shards at once, within WORKER_FILES_MAX
MODEL_TEXTS_MAX_BYTES = 64 * 1024**2  # per JSON file of a hub model, such as its config or tokenizer
CONVERSION_MEMORY_MAX_BYTES = 4 * 1024**3  # four float32 copies of the largest layer of a 70B model
CONVERSION_SETUP_MAX_S = 120.0  # CPU time of the sandboxed converter for a tokenizer or an adapter
CONVERSION_MIN_BYTES_PER_S = 2_000_000  # it gets another CPU second for this many bytes of weights
UNIT_VECTORS_KEY = "cyxnode.unit_vectors"
"""The GGUF metadata key that says whether embeddings are L2-normalized. They are if the key is absent."""
# Structured output
SCHEMA_PARTS_MAX = 2_000  # subschemas
SCHEMA_DEPTH_MAX = 32
SCHEMA_WHITESPACE_MAX = 24  # consecutive whitespace characters, which a model could otherwise emit forever
SCHEMA_INTEGER_MAX = 10**17  # the magnitude of an integer whose schema sets no bounds
SCHEMA_CHECK_TIMEOUT_S = 60  # for the compiler's process, whose CPU time has a much lower limit
SCHEMA_CACHE_SIZE = 256  # schemas whose check is remembered
# Captured graphs, which are untrusted input
PROGRAM_MAX_BYTES = 64 * 1024**2
MODEL_TENSORS_MAX = TENSORS_MAX  # tensors of a model
NODES_MAX = 50_000  # operations of one graph
SHAPES_MAX = 256  # batch shapes in one job, each with its own graph
SHAPES_NODES_MAX = 4 * NODES_MAX  # operations of all those graphs together
BATCH_COST_SPREAD_MAX = 16  # cost of one batch relative to the mean, by which workers and jurors are paid
INPUTS_MAX = 64
OUTPUTS_MAX = 64
NAME_MAX_CHARS = TENSOR_NAME_MAX_CHARS
LIST_MAX = 4_096  # items of an argument, and results of an operation
RANK_MAX = 8
DIMENSION_MAX = 1 << 31
QUANTIZED_COMPONENTS_MAX = 1 << 18  # stored tensors behind a model's quantized weights; an expert has up to 15
NF4_BLOCK = 64  # elements that share a scale
NF4_PIECE = 1 << 24  # elements that are dequantized at a time
# Sanity bounds against hostile numbers. What a job may really need is limited by the device slot that bids for it.
ELEMENTS_MAX = 1 << 39  # per tensor, including views
ACTIVATION_MAX_BYTES = 1 << 46  # total size of the intermediate results of one pass
OPERATIONS_MAX = 1 << 56  # multiplications and additions of one pass
