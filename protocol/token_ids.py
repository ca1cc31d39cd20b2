"""Prompts that are token ids. They travel as decimal numbers, so the limits and the bill of a text apply to them."""

from __future__ import annotations

import re
from collections.abc import Iterable

from .errors import LocalError
from .inference import InferTask

TOKEN_ID_MAX = 2**31 - 1
_TOKEN_IDS = re.compile(r"[0-9]{1,10}(?: [0-9]{1,10})*+")
TEXT_FIX = "send text; with LangChain's OpenAIEmbeddings, set check_embedding_ctx_length=False"


def write_token_ids(tokens: Iterable[int]) -> str:
    """Return token ids as a prompt of a `tokenized` task."""
    return " ".join(map(str, tokens))


def read_token_ids(task: InferTask, index: int, vocabulary_size: int) -> tuple[int, ...]:
    """Return one prompt of a `tokenized` task. Raises LocalError unless the model has all of its tokens."""
    field = f"task.prompts[{index}]"
    if not _TOKEN_IDS.fullmatch(task.prompts[index]):
        raise LocalError("is not a list of token ids", field=field, fix="separate whole numbers by single spaces")
    tokens = tuple(map(int, task.prompts[index].split()))
    if max(tokens) >= vocabulary_size:
        message = f"has token id {max(tokens)}, and the model's last is {vocabulary_size - 1}"
        raise LocalError(message, field=field, fix=f"use its tokenizer, or {TEXT_FIX}")
    return tokens
