"""Limits on tensors, captured graphs, prompts and language models."""

from .shared import MICRO

# tensors
TENSOR_HEADER_MAX_BYTES = 1024**2
# inference
PROMPTS_MAX = 64
CONTEXT_MAX = 1_048_576  # the longest context that a model is served with, in tokens
PREDICT_MAX = CONTEXT_MAX  # output tokens per prompt
DIALOGUE_MAX_BYTES = 8 * CONTEXT_MAX  # UTF-8 size of the input of one response, with its tools
PROMPT_MAX_BYTES = DIALOGUE_MAX_BYTES  # UTF-8 size of one prompt, system prompt or turn
TURNS_MAX = 8_192  # dialogue turns before the prompt
TOOLS_MAX = 512  # tools per request
TOOL_NAME_MAX_CHARS = 256  # length of a tool's name or a call's id
CALLS_MAX = 128  # tool calls per response
IMAGES_MAX = 100  # images per request
IMAGES_MAX_BYTES = 20 * 1024**2  # total size of a request's images
IMAGE_TOKENS_MAX = 4_096  # input tokens that one image may be billed as
TOP_K_MAX = 256
TEMPERATURE_MICRO_MAX = 2 * MICRO
PENALTY_MICRO_MAX = 2 * MICRO
REPETITION_MICRO_MAX = 2 * MICRO
STOP_SEQUENCES_MAX = 64  # code completion tools send dozens
STOP_SEQUENCE_MAX_CHARS = 256
TOP_LOGPROBS_MAX = 20  # alternative tokens reported with each token's log probability
TOKEN_TEXT_MAX_BYTES = 256
SCHEMA_MAX_BYTES = 32 * 1024  # size of a JSON schema for structured output
DIMENSIONS_MAX = 8_192  # embedding size
MODEL_NAME_MAX_CHARS = 96
MODELS_OFFERED_MAX = 8  # models that one node announces
TOKENS_PER_S_ASSUMED = 5  # a model's throughput until its node has measured it
IDLE_SLOTS_POLL_S = 5.0  # how often an idle node reads its devices, to see whether its pools have changed
OFFERS_POLL_S = 1.0  # how often a node checks for changed offers or addresses, to announce them immediately
FRAMING_TOKENS_MAX = 128  # billable tokens for what a chat template adds to a prompt
TURN_TOKENS_MAX = 16  # billable tokens for what it adds to each earlier turn, tool or call
PROMPT_TOKEN_UNITS = 1  # contract units per input token
GENERATED_TOKEN_UNITS = 4  # contract units per output token
JOB_TOKENS_MAX = 64 * 4_096  # output tokens of all of a job's prompts, so that they fit into ANSWERS_MAX_BYTES
ANSWERS_MAX_BYTES = 8 * 1024**2  # total size of one job's responses
MODEL_SERVER_LOAD_S = 1_800.0  # time allowed for a model server to load a model
GGUF_ELEMENTS_MAX = 3_000_000  # array elements in a header; a vocabulary of 262,144 tokens needs 1.3 million
GGUF_EMPTY_STRINGS_MAX = 65_536  # empty strings among those elements
MODEL_SERVER_BUSY_S = 20.0  # how long a prompt waits for a model server that is at capacity
MODEL_SERVER_SILENCE_S = 120.0  # timeout for each token from a model server, which may first load the model
# captured graphs
METRIC_MICRO_MAX = 10**15
METRICS_MAX = 16  # metrics per batch, including the loss
MASKS_MAX_BYTES = 64 * 1024**2  # size of one step's activation masks; further masks are omitted
SEQUENCE_MAX = 65_536  # tokens per training example
STEPS_MAX = 1_000_000
LEARNING_RATE_NANO_MAX = 10**10
ACCUMULATION_MAX = 1_024  # batches per step
EVALUATIONS_MAX = 500  # evaluations per job with `eval_steps`; the claims carry their metrics
SAVED_MAX = 500  # checkpoints per job with `save_steps`
GPUS_MAX = 16  # GPUs per job
