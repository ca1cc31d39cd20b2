"""Builds fine-tuning orders for models of real sizes, from a local hub whose weight files hold only headers."""

from __future__ import annotations

import mmap
import tempfile
import warnings
from dataclasses import replace
from pathlib import Path
from typing import Any

import msgspec
import pytest
from transformers import LlamaConfig, Qwen3Config

from cyxnode.executor.steps.order import CheckedOrder, check_order
from cyxnode.prepare.finetuning.lora import lora_job
from cyxnode.prepare.jobs.job import prepare
from cyxnode.prepare.spec import FinetuneSpec
from support.hubs.hub_server import serving, use_hub
from support.models.tiny_model import save_tiny_model, write_shapes

_LONG = {"max_position_embeddings": 32_768, "num_key_value_heads": 8, "num_attention_heads": 32}
MODELS = {
    "Llama 3.2 1B": LlamaConfig(
        vocab_size=128_256, hidden_size=2_048, intermediate_size=8_192, num_hidden_layers=16, tie_word_embeddings=True,
        **_LONG,
    ),
    "Qwen3 4B": Qwen3Config(
        vocab_size=151_936, hidden_size=2_560, intermediate_size=9_728, num_hidden_layers=36, head_dim=128,
        tie_word_embeddings=True, **_LONG,
    ),
    "Llama 3.1 8B": LlamaConfig(
        vocab_size=128_256, hidden_size=4_096, intermediate_size=14_336, num_hidden_layers=32, **_LONG
    ),
}  # fmt: skip
STEPS = 4


def lora_order(
    config: Any, rows: int, tokens: int, precision: str, quantize: str | None, **adapter: Any
) -> CheckedOrder:
    """Return an order for the default adapter, with batches of `rows` by `tokens`. All frozen weights are zero."""
    turns = [{"role": "user", "content": "Go"}, {"role": "assistant", "content": "x" * (tokens - 6)}]
    chats = [{"messages": turns}] * rows
    training = {"precision": precision, "batch_size": rows, "epochs": STEPS, "validation": chats}
    with (
        tempfile.TemporaryDirectory() as folder,
        serving(Path(folder)) as hub,
        pytest.MonkeyPatch.context() as patches,
        warnings.catch_warnings(action="ignore"),
    ):
        use_hub(hub, patches)
        hub.digests = {"model.safetensors": "ab" * 32}
        write_shapes(save_tiny_model(Path(folder, "shapes/model")), config)
        prepared_job = prepare(lora_job("shapes/model", chats, FinetuneSpec(quantize=quantize, **adapter), training)[0])
    (file,) = prepared_job.order.hub_files
    zeros = mmap.mmap(-1, file.size, mmap.MAP_PRIVATE, mmap.PROT_READ)  # Pages that are never written take no RAM.
    return check_order(prepared_job.order, {**prepared_job.blobs, file.cid: memoryview(zeros)})


def unquantized(checked: CheckedOrder) -> CheckedOrder:
    """Return the order as it would be without `--quantize`, which saves capturing the model again."""
    document = msgspec.structs.replace(checked.program.document, nf4=msgspec.UNSET)
    tensors = [replace(tensor, nf4=False) for tensor in checked.frozen.tensors]
    frozen = replace(checked.frozen, tensors=tensors, memory_bytes=sum(tensor.memory_bytes for tensor in tensors))
    return replace(checked, program=replace(checked.program, document=document), frozen=frozen)
