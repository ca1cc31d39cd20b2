"""`tokens_per_useful_token`: the tokens in an epoch's batches, padding included, over those of its conversations.

Counted from the batch plan that `finetune` makes for an 8B Llama; no model is built.

There are three synthetic datasets with long-tailed lengths, and the worst counts.

    PYTHONPATH=benchmarks .venv/bin/python -m finetuning_parts.tokens
"""

from __future__ import annotations

import json
import math
from typing import Any

from cyxnode.prepare.jobs.job import Job
from cyxnode.prepare.jobs.recipe import Recipe

from .chats import conversations, long_tailed

CONVERSATIONS = 5_000
DATA = {"instructions": (89, 1_024), "chats": (397, 2_048), "uncut chats": (397, 8_192)}
"""The median and the maximum length of each synthetic dataset, in tokens."""


def tokens_per_useful_token(batch_size: int | None = None) -> float:
    """Return the ratio of the dataset that needs the most padding."""
    return max(ratios_by_dataset(batch_size).values())


def ratios_by_dataset(batch_size: int | None = None) -> dict[str, float]:
    """Return the ratio of all tokens to useful tokens for each dataset."""
    from transformers import LlamaConfig

    from cyxnode.prepare.finetuning.batches import plan_batches

    config = LlamaConfig(vocab_size=128_256, intermediate_size=14_336)
    ratios = {}
    options: dict[str, Any] = {"model": None} | ({} if batch_size is None else {"batch_size": batch_size})
    for name, (median, longest) in DATA.items():
        lengths = long_tailed(CONVERSATIONS, median, longest)
        data = conversations(lengths, config.vocab_size)
        plan = plan_batches(
            Job(data=data, validation=0, recipe=Recipe(precision="bf16"), **options), config, ""
        ).data.train
        ratios[name] = sum(math.prod(plan.shapes[shape]) for shape in plan.entries[0, :, 0]) / int(lengths.sum())
    return ratios


if __name__ == "__main__":
    print(json.dumps({"packed": ratios_by_dataset(), "batch_size=4": ratios_by_dataset(4)}))
