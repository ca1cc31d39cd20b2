"""The limits of providers, networks, the gateway and the studio."""

from cyxnode.executor import limits as executor
from cyxnode.extensions.serving.backends.llama_cpp.options import SEQUENCES_MAX
from cyxnode.extensions.serving.router import limits as router
from cyxnode.gateway import limits as gateway
from cyxnode.gateway.studio.chat import chats
from cyxnode.ledger.private.quotas import DAY_LAMPORTS_MAX
from cyxnode.node.desktop import CHECKPOINT_TIMEOUT_S
from cyxnode.node.owner.config import NODE_MEMORY_MB
from cyxnode.node.status.limits import JOBS_KEPT
from cyxnode.p2p.limits.reach import RELAY_BYTES_PER_S
from cyxnode.p2p.limits.transport import DISK_SPARE_BYTES
from cyxnode.prepare.editor.trying import EXAMPLES_MAX
from cyxnode.prepare.finetuning.data_report import PROBLEMS_LISTED_MAX
from cyxnode.protocol.evidence.replies import TASK_MAX_BYTES
from cyxnode.protocol.limits import compute, conversation, data, hosting, members, shared, trade
from cyxnode.protocol.slots import SLOT_MEMORY_MIN_MB

from .units import duration, size

TABLES: dict[str, dict[str, str]] = {
    "Prompts and responses": {
        "Prompts in a job": f"{compute.PROMPTS_MAX}",
        "A job's prompts and settings together": size(TASK_MAX_BYTES),
        "Output tokens of a job": f"{compute.JOB_TOKENS_MAX:,}",
        "Wait of an inference job for a busy node, without `wait`": duration(trade.UNSOLD_AFTER_S),
        "Tokens in a model's context": f"{compute.CONTEXT_MAX:,}",
        "Text of one dialogue, with its tools": size(compute.DIALOGUE_MAX_BYTES),
        "Earlier turns of a dialogue": f"{compute.TURNS_MAX:,}",
        "Tools in a request": f"{compute.TOOLS_MAX}",
        "A JSON schema for structured output": size(compute.SCHEMA_MAX_BYTES),
        "Stop sequences": f"{compute.STOP_SEQUENCES_MAX}, of {compute.STOP_SEQUENCE_MAX_CHARS} characters each",
        "`top_k`, unless the temperature is 0": f"{compute.TOP_K_MAX}",
        "Images in a request": f"{compute.IMAGES_MAX}, with {size(compute.IMAGES_MAX_BYTES)} in all",
        "Pixels of a request's images, for a GGUF model": f"{executor.IMAGE_PIXELS_MAX:,}",
        "Time to load a model and read a short prompt; a timeout is free": duration(conversation.FIRST_TOKEN_S),
        "Idle time until a conversation gives way to another buyer": duration(conversation.IDLE_RESERVATION_S),
        "Time left to a response when a queued job's turn comes": duration(conversation.RESPONSE_GRACE_S),
        "An evaluation's turn, while another job waits": duration(conversation.TURN_MAX_S),
    },
    "Served models": {
        "Added models that a node offers, the first by name": f"{compute.MODELS_OFFERED_MAX}",
        "Conversations on a node": f"{conversation.CONVERSATIONS_MAX}",
        "Concurrent responses of a GGUF model": f"{SEQUENCES_MAX}",
        "Files of a GGUF model": size(executor.MODEL_FILE_MAX_BYTES),
        "Weights of a model from `--torch`": size(shared.STATE_MAX_BYTES),
        "Shards of a GGUF model": f"{executor.GGUF_SHARDS_MAX}",
        "Idle time until a model is unloaded": duration(executor.MODEL_IDLE_MAX_S),
        "VRAM that models leave free": size(executor.MODEL_VRAM_HEADROOM_BYTES),
        "Size of a model that runs on the CPU while the GPU is full": size(executor.SMALL_MODEL_BYTES),
        "An adapter on demand": f"Rank {hosting.ADAPTER_RANK_MAX} and {size(hosting.ADAPTER_MAX_BYTES)}",
        "Models on demand on a node": f"{hosting.HOSTED_MAX}",
        "Models on demand of one buyer or home; another replaces the idlest": f"{hosting.HOSTED_PER_BUYER_MAX}",
        "Daily downloads and conversions for one member": size(hosting.MEMBER_BYTES_PER_DAY),
        "Daily downloads and conversions for all other buyers together": size(data.UNPAID_BYTES_PER_DAY),
        "The least that one model counts towards the daily downloads": size(hosting.PREPARATION_COST_BYTES),
    },
    "Gateway": {
        "The JSON of a request with prompts or texts to embed": size(gateway.PROMPT_BODY_MAX_BYTES),
        "An upload, or data from `ipfs://`": size(gateway.FILE_MAX_BYTES),
        "Most other requests": size(gateway.GATEWAY_BODY_MAX_BYTES),
        "Responses to one request (`n`)": f"{gateway.CHOICES_MAX}",
        "Texts in an embedding request": f"{gateway.TEXTS_MAX:,}",
        "Concurrent requests for one model": f"{router.CONNECTIONS_MAX}",
        "Idle time until a contract is closed and its rest refunded": duration(router.CONNECTION_IDLE_S),
        "Stall after which another worker continues a response": duration(router.NEXT_TOKEN_TIMEOUT_S),
        "Workers tried for one response": f"{router.WORKERS_TRIED_MAX}",
        "Latest responses that keep their receipt": f"{gateway.RECEIPTS_MAX:,}",
        "Requests in a batch": f"{gateway.BATCH_LINES_MAX:,}, of which {gateway.BATCH_CONCURRENCY} run at a time",
        "Duration of a batch": duration(gateway.BATCH_WINDOW_S),
        "Files of an added key": f"{gateway.RECORDS_MAX:,}, with {size(gateway.FILES_MAX_BYTES)} in all",
        "Runs of an added key": f"{gateway.RECORDS_MAX:,}",
        "Concurrent runs with `nodes`": f"{gateway.MULTI_NODE_RUNS_MAX}",
    },
    "Studio": {
        "Errors that a preview lists, after checking the whole file": f"{PROBLEMS_LISTED_MAX}",
        "Prompts in a chat": f"{chats.EXCHANGES_MAX}",
        "Chats of a key that are answered concurrently": f"{chats.ACTIVE_CHATS_MAX}",
        "Stored chats of a key": size(chats.STORED_BYTES_MAX),
        "A draft": size(gateway.DRAFT_MAX_BYTES),
        "Drafts of a key": f"{gateway.DRAFTS_MAX}, with {size(gateway.DRAFTS_MAX_BYTES)} in all",
        'Examples for "Try the model"': f"{EXAMPLES_MAX:,}",
    },
    "Providers and networks": {
        "Compute threads of a CPU slot": f"{executor.SLOT_THREADS_MAX}",
        "The least RAM of a CPU slot": f"{SLOT_MEMORY_MIN_MB:,} MB",
        "Part of `--max-memory` that the node keeps for itself": f"{NODE_MEMORY_MB} MB",
        "Disk space that data, weights and results leave free": size(DISK_SPARE_BYTES),
        "Time for which converted models are cached, while there is space": duration(data.FROZEN_KEPT_S),
        "Daily downloads for jobs that never start, on an open network": size(data.UNPAID_BYTES_PER_DAY),
        "Time to save jobs before the PC sleeps": duration(CHECKPOINT_TIMEOUT_S),
        "Latest worked jobs, and judged ones, in the earnings record": f"{JOBS_KEPT:,} each",
        "Homes on a member list": f"{members.HOMES_MAX}",
        "Bandwidth of a relay, for all its peers": f"{size(RELAY_BYTES_PER_S)} per second",
        "SOL from the faucet in a day, without `--faucet-per-home`": f"{DAY_LAMPORTS_MAX // 10**9}",
    },
}
