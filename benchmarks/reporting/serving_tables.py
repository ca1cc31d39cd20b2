"""The published figures of inference, the gateway and the studio."""

from __future__ import annotations

from . import derived
from .formats import PERCENT, TIMES
from .markdown import Figure

TABLES = {
    "inference": [
        Figure(
            "Rejected: honest completions",
            "inference",
            "catching",
            derive=derived.rejected_completions(lambda kind: kind == "honest"),
            at_most=0,
        ),
        Figure(
            "Rejected: altered text or token counts",
            "inference",
            "catching",
            derive=derived.rejected_completions(derived.is_altered_text),
        ),
        Figure(
            "Rejected: bf16 or int8 weights, with their own logits",
            "inference",
            "catching",
            derive=derived.rejected_completions(lambda kind: kind.endswith("weights")),
        ),
        Figure(
            "Rejected: int8 weights, with the true model's logits",
            "inference",
            "catching",
            derive=derived.rejected_completions(lambda kind: kind == "int8 weights, tokens only"),
        ),
    ],
    "serving": [
        Figure("Time per token, against llama.cpp alone", "serving", "decode_of_server", TIMES, at_most=1.1),
        Figure(
            "First chat after a fine-tuning, against starting llama.cpp alone",
            "serving",
            "first_chat_of_server",
            TIMES,
            at_most=5,
        ),
        Figure(
            "`eval` of 100 prompts, against transformers in batches",
            "serving",
            "eval_of_transformers",
            TIMES,
            at_most=0.4,
        ),
        Figure(
            "`eval` of 100 prompts, against llama.cpp's server alone", "serving", "eval_of_server", TIMES, at_most=1.2
        ),
        Figure(
            "Honest completions that a juror rejects",
            "serving",
            "",
            derive=derived.count_of("honest_rejected", "honest"),
            at_most=0,
        ),
        Figure(
            "Completions by Q4_0 that pass as Q8_0",
            "serving",
            "",
            derive=derived.count_of("cheats_passed", "cheats"),
            at_most=0,
        ),
    ],
    "banking": [
        Figure("Accuracy of the fine-tune", "banking77", "tuned_accuracy", "{:.1%}"),
        Figure("Accuracy of guessing", "banking77", "guessing_accuracy", "{:.1%}"),
    ],
}

OTHER_TARGETS = [
    Figure(
        "CPU time of generating 128 tokens, against verifying them",
        "inference",
        "checking",
        "{:.1f} times",
        derive=derived.smallest("times_cheaper"),
        at_least=12,
    ),
    Figure("From the page's request to a usable first screen", "studio", "first_screen_s", "{:.2f} s", at_most=1),
    Figure("Until the preview of 100,000 chats begins", "studio", "preview_s", "{:.2f} s", at_most=2),
    Figure("Drawing five runs of 100,000 steps", "studio", "curves_s", "{:.2f} s", at_most=1),
    Figure("A new quote after another learning rate or epoch count", "studio", "requote_s", "{:.2f} s", at_most=1),
    Figure("Palmer penguins: accuracy of the species", "editor", "penguins_accuracy_percent", "{:.1f} %", at_least=95),
    Figure(
        "Chat prompts that equal those of transformers",
        "serving",
        "",
        derive=derived.count_of("prompts_equal", "prompts"),
        at_least=50,
    ),
    Figure(
        "CPU time added to each token of the fast model",
        "serving",
        "added_cpu_ms_per_token",
        "{:.2f} ms",
        at_most=1,
    ),
    Figure("Time per token with 8 requests at once, against one", "serving", "batched_of_single", TIMES, at_most=0.65),
    Figure(
        "A turn of two alternating chats, against reading the whole prompt",
        "serving",
        "alternating_of_prefill",
        TIMES,
        at_most=0.1,
    ),
    Figure(
        "First chat after a fine-tuning, against a finished GGUF", "serving", "first_chat_of_load", TIMES, at_most=2
    ),
    Figure("Reserved against allocated VRAM", "serving", "announced_of_used_memory", TIMES, at_least=1, at_most=1.2),
    Figure(
        "Memory of an adapter and its base, against the base",
        "serving",
        "adapter_and_base_of_one",
        TIMES,
        at_most=1.2,
    ),
    Figure("Time that the gateway adds to the first token", "gateway", "first_token_added_ms", "{:.1f} ms", at_most=25),
    Figure(
        "Throughput through the gateway, against the model's own", "gateway", "throughput_share", PERCENT, at_least=0.98
    ),
    Figure(
        "Concurrent streams that are lost",
        "gateway",
        "",
        derive=derived.count_of("streams_lost", "streams"),
        at_most=0,
    ),
]
