"""Tensors, programs, prompts and language models."""

from .shared import FRAME_MAX_BYTES, MICRO

# tensors
TENSOR_HEADER_MAX_BYTES = 1024**2
# inference
PROMPTS_MAX = 64
PROMPT_MAX_BYTES = 64 * 1024  # of one prompt, of the system text and of each turn, in UTF-8
TURNS_MAX = 512  # of a dialogue before its prompt
DIALOGUE_MAX_BYTES = 192 * 1024  # of all that an answer follows
assert DIALOGUE_MAX_BYTES + 64 * TURNS_MAX < FRAME_MAX_BYTES, "a long dialogue would fit no frame"
PREDICT_MAX = 4_096  # tokens that one prompt may ask for
TOP_K_MAX = 256
TEMPERATURE_MICRO_MAX = 2 * MICRO
PENALTY_MICRO_MAX = 2 * MICRO
REPETITION_MICRO_MAX = 2 * MICRO
LIKELIEST_MAX = 20  # tokens that are told beside the chosen one, with their probabilities
TOKEN_TEXT_MAX_BYTES = 256
FORM_MAX_BYTES = 32 * 1024  # of the JSON schema that an answer has to keep to
CONTEXT_MAX = 65_536
DIMENSIONS_MAX = 8_192  # of the vector that a model makes of a text
MODEL_NAME_MAX_CHARS = 96
MODELS_OFFERED_MAX = 8  # models that one node announces
TOKENS_PER_S_ASSUMED = 5  # of a model whose pace its node has not measured yet
OFFERS_LOOK_S = 1.0  # how often a node looks whether its offers or addresses have changed, to announce them at once
FRAMING_TOKENS_MAX = 128  # that a model's chat template adds to a prompt; TURN_TOKENS_MAX to each turn before it
TURN_TOKENS_MAX = 16
PROMPT_TOKEN_UNITS = 1
GENERATED_TOKEN_UNITS = 4  # units of a contract for a token that is read and for one that is written
ANSWERS_MAX_BYTES = 8 * 1024**2  # of all answers of one job
MODEL_SERVER_LOAD_S = 1_800.0  # that a model server may take to load a model
GGUF_ELEMENTS_MAX = 3_000_000  # in all arrays of a header: a vocabulary of 262,144 tokens needs 1.3 million
GGUF_EMPTY_STRINGS_MAX = 65_536  # among them
MODEL_SERVER_BUSY_S = 20.0  # for which a prompt waits for a model server that has no room for it
MODEL_SERVER_SILENCE_S = 120.0  # before a model server's first token (it loads the model), and between two
# programs
METRICS_MAX = 16  # numbers that a batch is measured by, the loss among them
SIDES_MAX_BYTES = 64 * 1024**2  # what a worker tells of a step's edges. Those that come later are left out.
STEPS_MAX = 1_000_000
LEARNING_RATE_NANO_MAX = 10**10
ACCUMULATION_MAX = 1_024  # batches of one step
EVALUATIONS_MAX = 500  # of one training with `eval_steps`; its claims carry their metrics
SAVED_MAX = 500  # checkpoints of one training with `save_steps`
GPUS_MAX = 16  # of one job
