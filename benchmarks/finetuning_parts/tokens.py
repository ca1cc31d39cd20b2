"""`tokens_per_useful_token`: the tokens in an epoch's batches, padding included, over those of its conversations.

Counted from the batch plan that `finetune` makes for an 8B Llama; no model is built.

    PYTHONPATH=benchmarks .venv/bin/python -m finetuning_parts.tokens
"""

from __future__ import annotations

import json
import math
from typing import Any

from cyxnode.frontend.jobs.job import Job
from cyxnode.frontend.jobs.recipe import Recipe

from .chats import conversations, long_tailed

CONVERSATIONS = 5_000
DATA = {"instructions": (89, 1_024), "chats": (397, 2_048), "uncut chats": (397, 8_192)}  # median and longest


def tokens_per_useful_token(batch_size: int | None = None) -> float:
    """The worst of DATA."""
    return max(by_data(batch_size).values())


def by_data(batch_size: int | None = None) -> dict[str, float]:
    """For each of DATA."""
    from transformers import LlamaConfig

    from cyxnode.frontend.finetuning.batches import batched

    config = LlamaConfig(vocab_size=128_256, intermediate_size=14_336)
    found = {}
    given: dict[str, Any] = {"model": None} | ({} if batch_size is None else {"batch_size": batch_size})
    for name, (median, longest) in DATA.items():
        lengths = long_tailed(CONVERSATIONS, median, longest)
        data = conversations(lengths, config.vocab_size)
        plan = batched(Job(data=data, validation=0, recipe=Recipe(precision="bf16"), **given), config, "").data.train
        found[name] = sum(math.prod(plan.shapes[shape]) for shape in plan.entries[0, :, 0]) / int(lengths.sum())
    return found


if __name__ == "__main__":
    print(json.dumps({"packed": by_data(), "batch_size=4": by_data(4)}))
